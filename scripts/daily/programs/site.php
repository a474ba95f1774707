<?php
// A site with phpredis that connects for each request. With the argument `machines`, it uses TLS and a login at the proxy of
// any machine. With `proxy`, it uses its own proxy, which logs in for it.
const TIMEOUT_SECONDS = 60;
const VISITORS = 200;
// Far more than the time between two visits. Otherwise the key could expire between HSET and EXPIRE.
const VISITOR_TTL_SECONDS = 3600;

function connect(string $route, array $settings, int $number): Redis
{
    $db = new Redis();
    if ($route === "machines") {
        [$host, $port] = explode(":", $settings["machines"][$number % count($settings["machines"])]);
        $db->connect("tls://$host", (int) $port, TIMEOUT_SECONDS, null, 0, TIMEOUT_SECONDS, ["stream" => ["cafile" => $settings["authority"]]]);
    } else {
        [$host, $port] = explode(":", $settings["proxy"]);
        $db->connect($host, (int) $port, TIMEOUT_SECONDS, null, 0, TIMEOUT_SECONDS);
    }
    $db->setOption(Redis::OPT_MAX_RETRIES, 0);
    if ($route === "machines") {
        expect($db, $db->auth([$settings["user"], $settings["passwords"][$settings["user"]]]));
    }
    return $db;
}

// For some error replies, and if it cannot send a command, phpredis only returns false.
function expect(Redis $db, mixed $result): void
{
    if ($result === false || $db->getLastError() !== null) {
        throw new RedisException($db->getLastError() ?? "phpredis has returned false");
    }
}

function handle(string $route, array $settings, int $number): void
{
    $db = connect($route, $settings, $number);
    $visitor = "visitor:{$settings["user"]}:" . $number % VISITORS;
    expect($db, $db->hGetAll($visitor));
    expect($db, $db->hSet($visitor, "page", $number));
    expect($db, $db->expire($visitor, VISITOR_TTL_SECONDS));
    $ledger = "ledger:{$settings["user"]}:" . $number % $settings["ledgers"];
    expect($db, $db->rawCommand("BITFIELD", $ledger, "INCRBY", "u8", "#" . intdiv($number, $settings["ledgers"]), 1));
    // Some pages end early. The write of an unfinished transaction would show as a duplicate.
    if ($number % 10 === 1) {
        expect($db, $db->watch($visitor));
    } elseif ($number % 10 === 2) {
        expect($db, $db->multi());
        expect($db, $db->rawCommand("BITFIELD", $ledger, "INCRBY", "u8", "#" . intdiv($number, $settings["ledgers"]), 1));
    }
}

// A broken TLS connection causes a warning before the exception.
set_error_handler(fn($level, $text) => throw new RedisException($text), E_WARNING | E_NOTICE);
while (($line = fgets(STDIN)) !== false) {
    $settings = json_decode(file_get_contents(getenv("SETTINGS")), true);
    try {
        handle($argv[1], $settings, (int) $line);
        echo "confirmed\n";
    } catch (RedisException $error) {
        // An error reply begins with its class.
        $outcome = preg_match("/^[A-Z]{3,} /", $error->getMessage()) ? "failed" : "disconnected";
        echo "$outcome ", strtr($error->getMessage(), "\r\n", "  "), "\n";
        unset($error);
    }
}
