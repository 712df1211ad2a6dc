<?php
ob_start();
require "index.php";
ob_end_clean();
echo "ok";
