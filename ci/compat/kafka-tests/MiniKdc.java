package org.apache.kafka.security.minikdc;

/** Every test with SASL loads Kafka's class of this name, which needs a directory server. Ringlog has no Kerberos. */
public class MiniKdc {
    public static java.util.Properties createConfig() {
        return new java.util.Properties();
    }
}
