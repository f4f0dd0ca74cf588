import java.util.ArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.transaction.CuratorOp;
import org.apache.curator.framework.recipes.cache.TreeCache;
import org.apache.curator.framework.recipes.cache.TreeCacheEvent.Type;
import org.apache.curator.retry.RetryForever;

/** A TreeCache loads all znodes without losing its connection, and then sees changes: LargeTreeCache ADDRESSES ZNODES */
@SuppressWarnings("deprecation")
public class LargeTreeCache {
    static final int CHILDREN = 500;
    static final LinkedBlockingQueue<Type> events = new LinkedBlockingQueue<>();

    public static void main(String[] arguments) throws Exception {
        int directories = Integer.parseInt(arguments[1]) / CHILDREN;
        var builder = CuratorFrameworkFactory.builder().connectString(arguments[0]).retryPolicy(new RetryForever(100));
        builder.authorization("token", System.getenv("FLOTILLA_TOKEN").getBytes());
        try (var client = builder.build(); var cache = new TreeCache(client, "/services")) {
            client.start();
            fill(client, directories);

            long began = System.nanoTime();
            int znodes = 1 + directories * (1 + CHILDREN);
            cache.getListenable().addListener((ignored, event) -> events.add(event.getType()));
            cache.start();
            expect(Type.NODE_ADDED, znodes);
            expect(Type.INITIALIZED, 1);
            System.out.printf("zookeeper: TreeCache loaded %d znodes in %.1f s%n", znodes, (System.nanoTime() - began) / 1e9);

            for (int directory = 0; directory < directories; directory++) {
                client.setData().forPath(path(directory, CHILDREN - 1), new byte[1]);
            }
            expect(Type.NODE_UPDATED, directories);
        }
    }

    static void fill(CuratorFramework client, int directories) throws Exception {
        for (int directory = 0; directory < directories; directory++) {
            client.create().creatingParentsIfNeeded().forPath("/services/" + directory);
            var creations = new ArrayList<CuratorOp>();
            for (int child = 0; child < CHILDREN; child++) {
                creations.add(client.transactionOp().create().forPath(path(directory, child), new byte[100]));
            }
            client.transaction().forOperations(creations);
        }
    }

    static String path(int directory, int child) {
        return String.format("/services/%d/instance-%036d", directory, child);
    }

    static void expect(Type expected, int count) throws InterruptedException {
        for (int seen = 0; seen < count; seen++) {
            var type = events.take();
            if (type != expected) {
                throw new AssertionError(type + " after " + seen + " of " + count + " times " + expected);
            }
        }
    }
}
