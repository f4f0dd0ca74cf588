<?php
// Laravel's queue runs each job once, with delays, retries, failures, events and the recovery of a crashed worker's job, when the
// producer and two workers each use another node: php laravel.php PORT PORT PORT

require 'Illuminate/Events/autoload.php';
require 'Illuminate/Queue/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Events\Dispatcher as DispatcherContract;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Events\JobFailed;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

const JOBS = 12;
const LARGE_JOB_BYTES = [3_000, 600_000];
// Only ends a test that hangs.
const TIMEOUT_S = 120;

function store()
{
    return Container::getInstance()['redis']->connection();
}

class Jobs
{
    public function square($job, $data)
    {
        store()->rpush('squares', $data['n'] ** 2);
        $job->delete();
    }

    // Returns once two of these run at the same time, which takes both workers.
    public function meet($job)
    {
        store()->sadd('met', getmypid());
        wait_for('both workers have a job', fn () => store()->scard('met') === 2);
        $job->delete();
    }

    public function clock($job, $data)
    {
        store()->hset('clock', $data['name'], json_encode([time(), $job->attempts()]));
        $job->delete();
    }

    public function large($job, $data)
    {
        store()->hincrby('large', md5($data['text']).":{$data['failures']}", 1);
        if ($job->attempts() <= $data['failures']) {
            throw new DomainException('out of order');
        }
        $job->delete();
    }

    public function flaky($job, $data)
    {
        store()->hset('attempts', $data['failures'], $job->attempts());
        if ($job->attempts() <= $data['failures']) {
            throw new DomainException('out of order');
        }
        $job->delete();
    }
}

// A worker only reports a refused command, and keeps running.
class ExitOnError implements ExceptionHandler
{
    public function report(Throwable $e)
    {
        if (! $e instanceof DomainException) {
            fwrite(STDERR, "$e\n");
            exit(1);
        }
    }

    public function shouldReport(Throwable $e)
    {
        return true;
    }

    public function render($request, Throwable $e)
    {
        throw $e;
    }

    public function renderForConsole($output, Throwable $e)
    {
        throw $e;
    }
}

function connect(string $port): Manager
{
    $app = Container::getInstance();
    $server = ['host' => '127.0.0.1', 'port' => (int) $port, 'database' => 5];
    if (getenv('FLOTILLA_CA_FILE')) {
        $server += ['scheme' => 'tls', 'password' => getenv('FLOTILLA_TOKEN')];
    }
    $app->instance('redis', new RedisManager($app, 'phpredis', ['default' => $server]));
    $app->instance('events', new Dispatcher($app));
    $app->alias('events', DispatcherContract::class);
    $manager = new Manager($app);
    $connection = ['driver' => 'redis', 'queue' => 'default', 'retry_after' => 2 * TIMEOUT_S, 'block_for' => 1];
    $manager->addConnection($connection);
    $manager->addConnection(['retry_after' => 1] + $connection, 'crashing');
    return $manager;
}

function work(string $port): int
{
    $manager = connect($port)->getQueueManager();
    $events = Container::getInstance()['events'];
    $events->listen(JobFailed::class, fn ($event) => store()->rpush('failed', $event->exception->getMessage()));
    $worker = new Worker($manager, $events, new ExitOnError(), fn () => false);
    return $worker->daemon('default', 'default', new WorkerOptions(backoff: 1, timeout: TIMEOUT_S, sleep: 0, maxTries: 3));
}

function wait_for(string $what, callable $condition): void
{
    for ($deadline = time() + TIMEOUT_S; ! $condition(); usleep(100_000)) {
        time() < $deadline or throw new RuntimeException("timed out waiting until $what");
    }
}

function assert_equal($expected, $actual): void
{
    $expected == $actual or throw new RuntimeException('expected '.json_encode($expected).', got '.json_encode($actual));
}

if ($argv[1] === 'work') {
    exit(work($argv[2]));
}

$manager = connect($argv[1]);
$queue = $manager->getConnection();
store()->flushdb();
// A job that is reserved and never deleted, as by a worker that crashes.
$queue->push('Jobs@clock', ['name' => 'abandoned']);
assert_equal(1, $manager->getConnection('crashing')->pop()?->attempts());

$workers = array_map(fn ($port) => proc_open([PHP_BINARY, __FILE__, 'work', $port], [], $pipes), array_slice($argv, 2));
try {
    $queue->bulk(['Jobs@meet', 'Jobs@meet']);
    $sent = time();
    $queue->later(2, 'Jobs@clock', ['name' => 'delayed']);
    foreach (range(0, JOBS - 1) as $n) {
        $queue->push('Jobs@square', ['n' => $n, 'text' => 'größe/"日本"']);
    }
    foreach ([2, 3] as $failures) {
        $queue->push('Jobs@flaky', ['failures' => $failures]);
    }
    foreach (LARGE_JOB_BYTES as $bytes) {
        $text = bin2hex(random_bytes($bytes / 2));
        // Together they exceed one log entry when they fall due.
        foreach (range(1, 6) as $_) {
            $queue->later(2, 'Jobs@large', ['text' => $text, 'failures' => 0]);
        }
        $largeRuns[md5($text).':0'] = 6;
        foreach ([1 => 2, 3 => 3] as $failures => $runs) {
            $queue->push('Jobs@large', ['text' => $text, 'failures' => $failures]);
            $largeRuns[md5($text).":$failures"] = $runs;
        }
    }
    wait_for('the queue is empty', fn () => $queue->size() === 0 && store()->llen('failed') >= 3);
} finally {
    array_map('proc_terminate', $workers);
}
assert_equal([0, 0], array_map('proc_close', $workers));

$squares = store()->lrange('squares', 0, -1);
sort($squares);
assert_equal(array_map(fn ($n) => $n ** 2, range(0, JOBS - 1)), $squares);
assert_equal([2 => 3, 3 => 3], store()->hgetall('attempts'));
assert_equal($largeRuns, store()->hgetall('large'));
assert_equal(array_fill(0, 3, 'out of order'), store()->lrange('failed', 0, -1));
['delayed' => [$ranAt], 'abandoned' => [, $attempts]] = array_map('json_decode', store()->hgetall('clock'));
assert_equal([true, 2], [$ranAt >= $sent + 2, $attempts]);
echo "Laravel's queue: passed\n";
