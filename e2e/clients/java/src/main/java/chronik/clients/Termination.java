package chronik.clients;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** SIGTERM ends a program that otherwise runs forever, in an orderly way and with exit code 0. */
final class Termination {
    private static final CountDownLatch ASKED = new CountDownLatch(1);
    private static volatile int status;
    private static volatile boolean failedBefore;

    private Termination() {}

    /** Installs the handler; for the main thread, before its work. */
    static void handle() {
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            if (failedBefore) {
                return;
            }
            ASKED.countDown();
            try {
                main.join();
            } catch (InterruptedException error) {
                status = 1;
            }
            Runtime.getRuntime().halt(status);
        }));
    }

    static boolean asked() {
        return ASKED.getCount() == 0;
    }

    /** Waits for this time, or until SIGTERM. */
    static boolean askedWithin(long milliseconds) throws InterruptedException {
        return ASKED.await(milliseconds, TimeUnit.MILLISECONDS);
    }

    /** Ends the program after a failure; the main thread's last call. */
    static void fail() {
        if (asked()) {
            status = 1;
        } else {
            failedBefore = true;
            System.exit(1);
        }
    }
}
