<?php
// Calls phpredis with its default settings. Arguments: the port, and the kind of call.
//
// Makes one call for each key on the standard input, and prints its result or "error".

$db = new Redis();
$db->connect('127.0.0.1', (int) $argv[1]);
$calls = [
    'single' => fn ($key) => $db->incr($key),
    'pop' => fn ($key) => $db->lPop($key),
    'pipeline' => fn ($key) => $db->pipeline()->get($key)->incr($key)->exec()[1] ?? false,
    'transaction' => fn ($key) => $db->multi()->incr($key)->exec()[0] ?? false,
    'script' => fn ($key) => $db->eval("return redis.call('INCR', KEYS[1])", [$key], 1),
];
while ($key = trim((string) fgets(STDIN))) {
    try {
        echo $calls[$argv[2]]($key) ?: "error {$db->getLastError()}", "\n";
    } catch (RedisException $error) {
        echo "error {$error->getMessage()}\n";
        // After an error, phpredis can stay in a transaction that the server has ended.
        $db->close();
        $db->connect('127.0.0.1', (int) $argv[1]);
    }
}
