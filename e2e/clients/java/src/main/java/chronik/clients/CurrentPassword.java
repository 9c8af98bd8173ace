package chronik.clients;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.NameCallback;
import javax.security.auth.callback.PasswordCallback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;

/**
 * Reads the password again for each SCRAM exchange.
 *
 * <p>A broker has one password for a user, and looks it up between the callbacks for name and password. A file lock keeps it from
 * being replaced during that time.
 */
public final class CurrentPassword implements AuthenticateCallbackHandler {
    /** Static, since a file lock belongs to the whole process. */
    private static FileChannel lock;
    private static int exchanges;
    private static long begun;
    /** An exchange never ends if its connection is closed between the callbacks. */
    private static final Executor AFTER_TIME_LIMIT = CompletableFuture.delayedExecutor(10, TimeUnit.SECONDS);

    @Override
    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        for (Callback callback : callbacks) {
            if (callback instanceof NameCallback name) {
                name.setName(begin());
            } else if (callback instanceof PasswordCallback password) {
                password.setPassword(end().toCharArray());
            } else {
                throw new UnsupportedCallbackException(callback);
            }
        }
    }

    private static synchronized String begin() throws IOException {
        if (exchanges++ == 0) {
            lock = FileChannel.open(Path.of(Security.DIR, "lock"));
            lock.lock(0, Long.MAX_VALUE, true);
        }
        long number = ++begun;
        AFTER_TIME_LIMIT.execute(() -> abandonIfLast(number));
        return Files.readString(Path.of(Security.DIR, "user"));
    }

    private static synchronized void abandonIfLast(long number) {
        if (number != begun || exchanges == 0) {
            return;
        }
        exchanges = 0;
        try {
            lock.close();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private static synchronized String end() throws IOException {
        String password = Files.readString(Path.of(Security.DIR, "secret"));
        if (exchanges > 0 && --exchanges == 0) {
            lock.close();
        }
        return password;
    }

    @Override
    public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {}

    @Override
    public void close() {}
}
