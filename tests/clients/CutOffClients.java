// Java's Kafka clients with their default settings, for cut_off.py. Each prints its name after every acknowledged step.
//
// java -cp 'JARS/*' [-Dlogin.SETTING=VALUE...] CutOffClients.java BOOTSTRAP TOPIC

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class CutOffClients {
    public static void main(String[] arguments) {
        String bootstrap = arguments[0], topic = arguments[1];

        var plain = producer(Map.of("bootstrap.servers", bootstrap));
        repeat("producer", () -> plain.send(new ProducerRecord<>(topic, "plain")).get() != null);

        var transactional = producer(Map.of("bootstrap.servers", bootstrap, "transactional.id", "cut-off"));
        transactional.initTransactions();
        repeat("transactions", () -> {
            transactional.beginTransaction();
            transactional.send(new ProducerRecord<>(topic, "transactional"));
            transactional.commitTransaction();
            return true;
        });

        Map<String, Object> settings = withLogin(Map.of("bootstrap.servers", bootstrap, "group.id", "java"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        repeat("consumer", () -> {
            if (consumer.poll(Duration.ofMillis(100)).isEmpty()) return false;
            consumer.commitSync();
            return true;
        });
    }

    static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(withLogin(settings), new StringSerializer(), new StringSerializer());
    }

    static Map<String, Object> withLogin(Map<String, Object> settings) {
        var config = new HashMap<>(settings);
        for (var name : System.getProperties().stringPropertyNames()) {
            if (name.startsWith("login.")) config.put(name.substring("login.".length()), System.getProperty(name));
        }
        return config;
    }

    // An exception ends the client: Kafka's clients must get through the fault by their own retries.
    static void repeat(String name, Callable<Boolean> step) {
        new Thread(() -> {
            try {
                while (true) {
                    if (step.call()) System.out.println(name);
                    Thread.sleep(100);
                }
            } catch (Exception error) {
                error.printStackTrace();
            }
        }).start();
    }
}
