import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.zookeeper.CreateMode;

/** Curator's recipes, in a chroot: Recipes ADDRESSES */
public class Recipes {
    static String addresses;

    public static void main(String[] arguments) throws Exception {
        addresses = arguments[0];
        try (var root = connect("")) {
            root.create().forPath("/chroot");
        }
        try (var one = connect("/chroot"); var two = connect("/chroot")) {
            checkLocks(one, two);
            checkLeaderLatch(two);
            checkCache(one, two);
            checkDiscovery(two);
            one.create().withTtl(100).withMode(CreateMode.PERSISTENT_WITH_TTL).forPath("/ttl");
            await("the TTL node ends", () -> two.checkExists().forPath("/ttl") == null);
            for (var client : List.of(one, two)) {
                new DistributedAtomicLong(client, "/counter", new RetryForever(10)).add(2L);
            }
            require(new DistributedAtomicLong(two, "/counter", new RetryForever(10)).get().postValue() == 4, "the counter adds up");
        }
    }

    static void checkLocks(CuratorFramework one, CuratorFramework two) throws Exception {
        InterProcessMutex held = new InterProcessMutex(one, "/mutex"), wanted = new InterProcessMutex(two, "/mutex");
        held.acquire();
        require(!wanted.acquire(200, TimeUnit.MILLISECONDS), "a mutex excludes");
        held.release();
        wanted.acquire();
        for (var client : List.of(one, two)) {
            new InterProcessReadWriteLock(client, "/shared").readLock().acquire();
            new InterProcessSemaphoreV2(client, "/semaphore", 2).acquire();
        }
        require(!new InterProcessReadWriteLock(one, "/shared").writeLock().acquire(200, TimeUnit.MILLISECONDS), "readers exclude a writer");
        require(new InterProcessSemaphoreV2(one, "/semaphore", 2).acquire(200, TimeUnit.MILLISECONDS) == null, "a semaphore counts");
    }

    static void checkLeaderLatch(CuratorFramework survivor) throws Exception {
        var second = new LeaderLatch(survivor, "/latch", "second");
        try (var leaving = connect("/chroot")) {
            var first = new LeaderLatch(leaving, "/latch", "first");
            first.start();
            first.await();
            second.start();
            await("both take part", () -> second.getParticipants().size() == 2);
            require(!second.hasLeadership(), "only one leads");
        }
        await("the second takes over", second::hasLeadership);
    }

    static void checkCache(CuratorFramework writer, CuratorFramework reader) throws Exception {
        var events = new CopyOnWriteArrayList<String>();
        try (var cache = CuratorCache.build(reader, "/cached")) {
            cache.listenable().addListener((type, old, now) -> events.add(type + " " + (now == null ? old : now).getPath()));
            cache.start();
            writer.create().creatingParentsIfNeeded().forPath("/cached/a/b");
            await("the cache has it", () -> events.contains("NODE_CREATED /cached/a/b"));
            writer.setData().forPath("/cached/a/b", new byte[] {7});
            await("it changes", () -> cache.get("/cached/a/b").get().getData()[0] == 7);
            writer.delete().deletingChildrenIfNeeded().forPath("/cached");
            await("it is gone", () -> cache.size() == 0 && events.contains("NODE_DELETED /cached/a/b"));
        }
    }

    static void checkDiscovery(CuratorFramework consumer) throws Exception {
        var instances = discovery(consumer).serviceCacheBuilder().name("api").build();
        instances.start();
        try (var provider = connect("/chroot")) {
            discovery(provider).registerService(new ServiceInstance<>("api", "one", "127.0.0.1", 8080, null, null, 0, org.apache.curator.x.discovery.ServiceType.DYNAMIC, null));
            await("the instance is found", () -> instances.getInstances().stream().anyMatch(it -> it.getPort() == 8080));
        }
        await("it leaves with its session", () -> instances.getInstances().isEmpty());
    }

    static ServiceDiscovery<Void> discovery(CuratorFramework client) throws Exception {
        var discovery = ServiceDiscoveryBuilder.builder(Void.class).client(client).basePath("/services").build();
        discovery.start();
        return discovery;
    }

    static CuratorFramework connect(String chroot) {
        var builder = CuratorFrameworkFactory.builder().connectString(addresses + chroot).retryPolicy(new RetryForever(100));
        var token = System.getenv("FLOTILLA_TOKEN");
        if (token != null) {
            builder.authorization("token", token.getBytes());
        }
        var client = builder.build();
        client.start();
        return client;
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        for (int attempt = 0; !condition.call(); attempt++) {
            require(attempt < 6000, what);
            Thread.sleep(20);
        }
    }

    static void require(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }
}
