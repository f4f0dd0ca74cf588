import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;

/**
 * Sessions take turns with one lock until the process is killed: LockHolders ADDRESSES
 *
 * <p>It prints a line for each turn. A session has an ephemeral znode, which shows whether it is valid. If the lock has two holders
 * whose sessions are, the process exits.
 */
public class LockHolders {
    static final Set<Long> holders = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) {
        var builder = CuratorFrameworkFactory.builder().connectString(arguments[0]).retryPolicy(new RetryForever(100));
        var token = System.getenv("FLOTILLA_TOKEN");
        if (token != null) {
            builder.authorization("token", token.getBytes());
        }
        for (int count = 0; count < 4; count++) {
            var client = builder.sessionTimeoutMs(4000).connectionTimeoutMs(2000).build();
            client.start();
            new Thread(() -> {
                while (true) {
                    try {
                        takeTurn(client);
                    } catch (Exception error) {
                        System.err.println(error);
                    }
                }
            }).start();
        }
    }

    static void takeTurn(CuratorFramework client) throws Exception {
        var sign = client.create().idempotent().withMode(CreateMode.EPHEMERAL);
        client.blockUntilConnected();
        long session = sessionOf(client);
        if (session == 0) {
            return;
        }
        sign.forPath("/session-" + session, new byte[0]);
        var lock = new InterProcessMutex(client, "/lock");
        if (!lock.acquire(10, TimeUnit.SECONDS)) {
            return;
        }
        try {
            // If it has changed, the lock may belong to either session.
            if (sessionOf(client) == session) {
                holders.add(session);
                checkOthers(client, session);
                Thread.sleep(50);
                System.out.println(session);
            }
        } finally {
            holders.remove(session);
            lock.release();
        }
    }

    /** A session that is valid now was valid when both held the lock. */
    static void checkOthers(CuratorFramework client, long own) throws Exception {
        for (long other : Set.copyOf(holders)) {
            if (other != own && isValid(client, other) && isValid(client, own)) {
                System.err.printf("the sessions %x and %x hold the lock%n", own, other);
                System.exit(1);
            }
        }
    }

    /** A write is never answered from a replica that is behind. */
    static boolean isValid(CuratorFramework client, long session) throws Exception {
        try {
            client.transaction().forOperations(client.transactionOp().check().forPath("/session-" + session));
            return true;
        } catch (org.apache.zookeeper.KeeperException.NoNodeException ended) {
            return false;
        }
    }

    static long sessionOf(CuratorFramework client) throws Exception {
        return client.getZookeeperClient().getZooKeeper().getSessionId();
    }
}
