<?php
$greeting = getenv("GREETING");
file_put_contents("seen", "$greeting\n", FILE_APPEND);
if (!$greeting || $greeting == "bad") {
    throw new Exception("invalid GREETING");
}
echo $greeting;
