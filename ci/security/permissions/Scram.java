import java.security.GeneralSecurityException;
import java.util.*;
import org.apache.kafka.common.message.AlterUserScramCredentialsRequestData.ScramCredentialUpsertion;
import org.apache.kafka.common.security.scram.internals.*;

/** SCRAM for thousands of users who have the same password and salt, so that the slow hash is computed only once. */
record Scram(ScramMechanism mechanism, byte[] saltedPassword) {
    static final String PASSWORD = "a password";
    private static final byte[] SALT = "a salt of sixteen".getBytes();
    private static final int ITERATIONS = 4096;
    private static final Map<String, Scram> ALL = Map.of("SCRAM-SHA-256", make(ScramMechanism.SCRAM_SHA_256),
        "SCRAM-SHA-512", make(ScramMechanism.SCRAM_SHA_512));

    static Scram of(String mechanism) {
        return ALL.get(mechanism);
    }

    private static Scram make(ScramMechanism mechanism) {
        try {
            return new Scram(mechanism, new ScramFormatter(mechanism).saltedPassword(PASSWORD, SALT, ITERATIONS));
        } catch (GeneralSecurityException e) {
            throw new IllegalStateException(e);
        }
    }

    /** What a broker stores of a user. */
    ScramCredentialUpsertion credential(String user) {
        return new ScramCredentialUpsertion().setName(user).setMechanism(mechanism.type()).setIterations(ITERATIONS)
            .setSalt(SALT).setSaltedPassword(saltedPassword);
    }

    ScramMessages.ClientFirstMessage begin(String user) throws GeneralSecurityException {
        return new ScramMessages.ClientFirstMessage(user, new ScramFormatter(mechanism).secureRandomString(), Map.of());
    }

    /** The client's last message, which proves that it knows the password. */
    byte[] prove(ScramMessages.ClientFirstMessage first, ScramMessages.ServerFirstMessage challenge,
        boolean knowsPassword) throws GeneralSecurityException {
        byte[] salted = knowsPassword ? saltedPassword : new byte[saltedPassword.length];
        var last = new ScramMessages.ClientFinalMessage("n,,".getBytes(), challenge.nonce());
        last.proof(new ScramFormatter(mechanism).clientProof(salted, first, challenge, last));
        return last.toBytes();
    }
}
