package chronik.clients;

import java.io.IOException;
import java.io.Reader;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;

/** The settings for TLS and SASL, from an ordinary client.properties. */
final class Security {
    /** Null without security. */
    static final String DIR = System.getenv("CLIENT_SECURITY");

    private Security() {}

    static Map<String, Object> with(Map<String, Object> settings) {
        Map<String, Object> all = new HashMap<>(settings);
        if (DIR != null) {
            try (Reader file = Files.newBufferedReader(Path.of(DIR, "client.properties"))) {
                Properties read = new Properties();
                read.load(file);
                read.forEach((key, value) -> all.put(key.toString(), value));
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
        return all;
    }
}
