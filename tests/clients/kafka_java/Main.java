import java.util.*;
import java.util.concurrent.*;

/** Runs the checks that the arguments name, or all. Those of one round run at the same time. */
final class Main {
    interface Check {
        void run(Brokers brokers) throws Exception;
    }

    private static final List<Map<String, Check>> ROUNDS = List.of(
        Map.of(
            "codecs", ProducerChecks::codecs,
            "transactions-classic", brokers -> ProducerChecks.transactions(brokers, "classic"),
            "transactions-consumer", brokers -> ProducerChecks.transactions(brokers, "consumer"),
            "sasl", SaslChecks::run,
            "admin", AdminChecks::run),
        Map.of(
            "group-classic", brokers -> GroupChecks.lifecycle(brokers, "classic"),
            "group-consumer", brokers -> GroupChecks.lifecycle(brokers, "consumer"),
            "migration-eager", brokers -> GroupChecks.migration(brokers, "RangeAssignor"),
            "migration-cooperative", brokers -> GroupChecks.migration(brokers, "CooperativeStickyAssignor"),
            "patterns", GroupChecks::patterns,
            "static-members", GroupChecks::staticMembers),
        Map.of("killed-coordinator", GroupChecks::killedCoordinator));

    public static void main(String[] wanted) throws Exception {
        var brokers = new Brokers();
        for (var name : wanted) Expect.that(ROUNDS.stream().anyMatch(round -> round.containsKey(name)), "a check " + name);
        var threads = Executors.newCachedThreadPool();
        boolean passed = true;
        for (var round : ROUNDS) {
            var results = new ArrayList<Future<Boolean>>();
            round.forEach((name, check) -> {
                if (wanted.length == 0 || List.of(wanted).contains(name)) results.add(threads.submit(() -> run(name, check, brokers)));
            });
            for (var result : results) passed &= result.get();
        }
        System.exit(passed ? 0 : 1);
    }

    private static boolean run(String name, Check check, Brokers brokers) {
        long began = System.nanoTime();
        try {
            check.run(brokers);
        } catch (Exception | AssertionError | LinkageError error) {
            System.out.printf("kafka-java: %s failed:%n", name);
            error.printStackTrace(System.out);
            return false;
        }
        System.out.printf("kafka-java: %s passed in %.1f s%n", name, (System.nanoTime() - began) / 1e9);
        return true;
    }
}
