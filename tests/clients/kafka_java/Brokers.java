import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** The cluster that main.py has started. Settings are pairs of a name and a value; clients keep their defaults otherwise. */
final class Brokers {
    final Admin admin = Admin.create(config());

    Map<String, Object> config(Object... settings) {
        var config = new HashMap<String, Object>();
        config.put("bootstrap.servers", System.getProperty("brokers"));
        for (var name : System.getProperties().stringPropertyNames()) {
            if (name.startsWith("login.")) config.put(name.substring("login.".length()), System.getProperty(name));
        }
        config.put("auto.offset.reset", "earliest");
        for (var part : List.of("key", "value")) {
            config.put(part + ".serializer", StringSerializer.class);
            config.put(part + ".deserializer", StringDeserializer.class);
        }
        for (int at = 0; at < settings.length; at += 2) config.put((String) settings[at], settings[at + 1]);
        return config;
    }

    KafkaProducer<String, String> producer(Object... settings) {
        return new KafkaProducer<>(config(settings));
    }

    KafkaConsumer<String, String> consumer(Object... settings) {
        return new KafkaConsumer<>(config(settings));
    }

    String createTopic(String name, int partitions) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, Optional.of(partitions), Optional.empty()))).all().get();
        return name;
    }

    void kill(int broker) {
        ProcessHandle.of(Long.getLong("pid." + broker)).orElseThrow().destroyForcibly();
    }

    /** Polls until there are at least so many values. */
    static List<String> read(Consumer<String, String> consumer, int count) throws Exception {
        var values = new ArrayList<String>();
        Expect.eventually(count + " records", () -> {
            consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
            return values.size() >= count;
        });
        return values;
    }
}
