<?php
$greeting = getenv("GREETING");
file_put_contents("seen", "$greeting\n", FILE_APPEND);
if (!$greeting || $greeting == "bad") {
    throw new Exception("invalid GREETING");
}
if (str_starts_with($_SERVER["REQUEST_URI"] ?? "", "/slow")) {
    touch("begun");
    while (!file_exists("finish")) usleep(50000);
}
echo $greeting;
