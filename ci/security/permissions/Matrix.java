import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.kafka.common.protocol.ApiKeys;

/**
 * Sends thousands of requests by users with different permissions, and compares the answers with `Rules`:
 * `Matrix SEED SAMPLE NAME=PORT...`. The first broker gets all requests, and the others a sample.
 */
public final class Matrix {
    private static final int THREADS = 16;
    private static final int SHOWN_MAX = 10;
    private static final int REPEATS_MAX = 3;

    private record Difference(Cell cell, Answer expected, Answer found) {
        void print(String broker) {
            System.out.printf("%n%s answers wrongly: %s%n  expected: %s%n  answer:   %s%n  response: %s%n",
                broker, cell, expected, found, found.source());
        }
    }

    public static void main(String[] args) throws Exception {
        Random chance = new Random(Long.parseLong(args[0]));
        int sample = Integer.parseInt(args[1]);
        List<Cell> cells = new ArrayList<>();
        int differences = 0;
        for (String arg : Arrays.copyOfRange(args, 2, args.length)) {
            String[] parts = arg.split("=");
            try (Broker broker = new Broker(parts[0], Integer.parseInt(parts[1]))) {
                if (cells.isEmpty()) {
                    cells.addAll(Cells.generate(requests(broker), chance));
                    requireBoth(cells);
                } else {
                    Collections.shuffle(cells, chance);
                    cells.subList(Math.min(sample, cells.size()), cells.size()).clear();
                }
                differences += check(broker, cells);
            }
        }
        System.exit(differences == 0 ? 0 : 1);
    }

    /** The requests that a broker serves, with their versions. */
    private static Map<Request, List<Short>> requests(Broker broker) throws Exception {
        Map<ApiKeys, List<Short>> served = broker.versions();
        Map<Request, List<Short>> requests = new LinkedHashMap<>();
        Set<ApiKeys> missing = new TreeSet<>(served.keySet());
        Stream.of(TopicRequests.ALL, GroupRequests.ALL, TransactionRequests.ALL, ClusterRequests.ALL, TokenRequests.ALL,
            InvalidRequests.ALL).flatMap(List::stream).forEach(request -> {
                missing.remove(request.api());
                List<Short> versions = served.getOrDefault(request.api(), List.of()).stream()
                    .filter(version -> version >= request.from() && version <= request.to()).toList();
                if (!versions.isEmpty()) requests.put(request, versions);
            });
        missing.remove(ApiKeys.SASL_AUTHENTICATE);
        if (!missing.isEmpty()) System.out.println(broker.name + " serves APIs that aren't tested here: " + missing);
        return requests;
    }

    /** Makes sure that the matrix can find something: not everybody gets the same answer. */
    private static void requireBoth(List<Cell> cells) {
        Map<Request, Set<Answer>> answers = new HashMap<>();
        for (Cell cell : cells) {
            if (cell.login().isValid()) {
                answers.computeIfAbsent(cell.request(), request -> new HashSet<>()).add(cell.expected());
            }
        }
        answers.forEach((request, some) -> {
            boolean isTested = some.size() > 1 || Cells.isForAll(request);
            if (!isTested) throw new IllegalStateException(request + " always has the same answer");
        });
    }

    /** Returns how many answers are wrong. */
    private static int check(Broker broker, List<Cell> cells) throws Exception {
        long start = System.nanoTime();
        Set<User> users = cells.stream().map(Cell::user).collect(Collectors.toCollection(LinkedHashSet::new));
        broker.prepare(users);
        long prepared = System.nanoTime();
        List<Difference> differences = askAll(broker, cells);
        differences.stream().limit(SHOWN_MAX).forEach(difference -> difference.print(broker.name));
        System.out.printf("%s: %d requests by %d users, %d wrong answers (%.1f s, and %.1f s to create the users)%n",
            broker.name, cells.size(), users.size(), differences.size(), (System.nanoTime() - prepared) / 1e9,
            (prepared - start) / 1e9);
        return differences.size();
    }

    private static List<Difference> askAll(Broker broker, List<Cell> cells) throws Exception {
        // Who has logged in sends all requests over one connection.
        Map<Object, List<Cell>> connections = new LinkedHashMap<>();
        for (Cell cell : cells) {
            Object key = cell.login().isValid() && !cell.login().isSlow() ? cell.user() : cell;
            connections.computeIfAbsent(key, one -> new ArrayList<>()).add(cell);
        }
        ExecutorService quick = Executors.newFixedThreadPool(THREADS, Matrix::daemon);
        ExecutorService slow = Executors.newCachedThreadPool(Matrix::daemon);
        List<Future<List<Difference>>> results = new ArrayList<>();
        for (List<Cell> some : connections.values()) {
            results.add((some.get(0).login().isSlow() ? slow : quick).submit(() -> ask(broker, some)));
        }
        List<Difference> differences = new ArrayList<>();
        for (var result : results) differences.addAll(result.get());
        return differences;
    }

    /** A thread that doesn't keep the program alive after a failure. */
    private static Thread daemon(Runnable task) {
        Thread thread = new Thread(task);
        thread.setDaemon(true);
        return thread;
    }

    /** Sends requests of one user, over one connection unless the broker closes it. */
    private static List<Difference> ask(Broker broker, List<Cell> cells) throws Exception {
        List<Difference> differences = new ArrayList<>();
        Connection connection = null;
        for (Cell cell : cells) {
            if (connection == null) connection = connect(broker, cell);
            Answer found = broker.answer(cell, connection), expected = cell.expected();
            // Hundreds of threads log in at once, so a thread may wait for a processor until its new session is over.
            for (int repeated = 0; repeated < REPEATS_MAX && isTooLate(cell, found, connection); repeated++) {
                System.out.println(broker.name + ": the new session had ended before " + cell.request() + "; again");
                connection.close();
                connection = connect(broker, cell);
                found = broker.answer(cell, connection);
            }
            if (!found.equals(expected)) differences.add(new Difference(cell, expected, found));
            if (found.equals(Answer.closed())) {
                connection.close();
                connection = null;
            }
        }
        if (connection != null) connection.close();
        return differences;
    }

    private static boolean isTooLate(Cell cell, Answer found, Connection connection) {
        boolean isWronglyClosed = found.equals(Answer.closed()) && !found.equals(cell.expected());
        return cell.login() == Cell.Login.RENEWED && isWronglyClosed && connection.mayHaveExpired();
    }

    private static Connection connect(Broker broker, Cell cell) throws Exception {
        Connection connection = broker.connect(cell);
        Cell.Login login = cell.login();
        if (login == Cell.Login.OPEN || login == Cell.Login.NONE) return connection;
        logIn(connection, cell);
        if (login == Cell.Login.EXPIRED || login == Cell.Login.RENEWED) connection.waitForExpiry();
        if (login == Cell.Login.RENEWED) logIn(connection, cell);
        return connection;
    }

    private static void logIn(Connection connection, Cell cell) throws Exception {
        boolean isRight = cell.login() != Cell.Login.WRONG;
        int code = connection.logIn(cell.user().mechanism(), cell.user().name(), isRight);
        if (code != (isRight ? 0 : 58)) throw new IllegalStateException("the login has error " + code + ": " + cell);
    }
}
