import java.io.*;
import java.net.*;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.security.scram.internals.ScramMessages;

/** A connection to a broker, which sends one request at a time. */
final class Connection implements AutoCloseable {
    private static final int PATIENCE_MS = 60_000;

    private final Socket socket = new Socket();
    private final DataInputStream in;
    private final DataOutputStream out;
    private int sent;
    /** When the broker wants the client to authenticate again. */
    private long expiresAt = Long.MAX_VALUE;
    /** The session lasts at least until this time. */
    private long validUntil = Long.MAX_VALUE;

    /** Connects from one of this machine's loopback addresses. */
    Connection(String from, int port) throws IOException {
        socket.setTcpNoDelay(true);
        socket.setSoTimeout(PATIENCE_MS);
        socket.bind(new InetSocketAddress(from, 0));
        socket.connect(new InetSocketAddress("127.0.0.1", port), PATIENCE_MS);
        in = new DataInputStream(new BufferedInputStream(socket.getInputStream()));
        out = new DataOutputStream(new BufferedOutputStream(socket.getOutputStream()));
    }

    /** Returns the response, or null if the broker closes the connection instead. */
    AbstractResponse ask(ApiKeys api, short version, ApiMessage body) throws IOException {
        byte[] bytes;
        RequestHeader header = new RequestHeader(api, version, "matrix", ++sent);
        try {
            send(header, body);
            if (body instanceof ProduceRequestData produce && produce.acks() == 0) {
                // The broker doesn't respond to this one, so it is asked something else.
                header = new RequestHeader(ApiKeys.API_VERSIONS, (short) 0, "matrix", ++sent);
                send(header, new ApiVersionsRequestData());
            }
            bytes = new byte[in.readInt()];
            in.readFully(bytes);
        } catch (EOFException | SocketException closed) {
            return null;
        }
        return AbstractResponse.parseResponse(ByteBuffer.wrap(bytes), header);
    }

    private void send(RequestHeader header, ApiMessage body) throws IOException {
        ByteBuffer frame = RequestUtils.serialize(header.data(), header.headerVersion(), body, header.apiVersion());
        out.writeInt(frame.remaining());
        out.write(frame.array(), frame.arrayOffset() + frame.position(), frame.remaining());
        out.flush();
    }

    /** Authenticates with a right or wrong password, and returns the error code. */
    int logIn(String mechanism, String user, boolean knowsPassword) throws Exception {
        var handshake = (SaslHandshakeResponse) ask(ApiKeys.SASL_HANDSHAKE, (short) 1,
            new SaslHandshakeRequestData().setMechanism(mechanism));
        if (handshake == null || handshake.error() != Errors.NONE) throw new IOException(mechanism + ": " + handshake);
        if (mechanism.equals("PLAIN")) {
            String password = knowsPassword ? Scram.PASSWORD : "wrong";
            return authenticate(("\0" + user + "\0" + password).getBytes(StandardCharsets.UTF_8)).data().errorCode();
        }
        var first = Scram.of(mechanism).begin(user);
        var challenge = authenticate(first.toBytes());
        if (challenge.error() != Errors.NONE) return challenge.data().errorCode();
        var server = new ScramMessages.ServerFirstMessage(challenge.saslAuthBytes());
        return authenticate(Scram.of(mechanism).prove(first, server, knowsPassword)).data().errorCode();
    }

    private SaslAuthenticateResponse authenticate(byte[] message) throws IOException {
        long sentAt = System.currentTimeMillis();
        var response = (SaslAuthenticateResponse) ask(ApiKeys.SASL_AUTHENTICATE, (short) 2,
            new SaslAuthenticateRequestData().setAuthBytes(message));
        if (response == null) throw new IOException("the broker closed the connection during authentication");
        long lifetime = response.sessionLifetimeMs();
        if (lifetime > 0) expiresAt = System.currentTimeMillis() + lifetime;
        if (lifetime > 0) validUntil = sentAt + lifetime;
        return response;
    }

    boolean mayHaveExpired() {
        return System.currentTimeMillis() >= validUntil;
    }

    void waitForExpiry() throws InterruptedException {
        while (System.currentTimeMillis() <= expiresAt) Thread.sleep(expiresAt - System.currentTimeMillis() + 1);
    }

    @Override
    public void close() throws IOException {
        socket.close();
    }
}
