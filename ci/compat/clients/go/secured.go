package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// login returns options for a client with a secret: a password, a token or the file of a certificate.
func login(secret string) []kgo.Opt {
	roots := x509.NewCertPool()
	authority, err := os.ReadFile(os.Getenv("CA"))
	must(err)
	roots.AppendCertsFromPEM(authority)
	encrypted := &tls.Config{RootCAs: roots}
	options := []kgo.Opt{kgo.SeedBrokers(os.Getenv("AT")), kgo.DialTLSConfig(encrypted)}
	name := os.Getenv("NAME")
	switch os.Getenv("MECHANISM") {
	case "TLS":
		if secret != "" {
			own, err := tls.LoadX509KeyPair(secret, secret)
			must(err)
			encrypted.Certificates = []tls.Certificate{own}
		}
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: name, Pass: secret}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(scram.Auth{User: name, Pass: secret}.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(scram.Auth{User: name, Pass: secret}.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: secret}.AsMechanism()))
	}
	return options
}

func write(ctx context.Context, secret, topic string) error {
	client, err := kgo.NewClient(login(secret)...)
	must(err)
	defer client.Close()
	for number := 0; number < 10; number++ {
		record := &kgo.Record{Topic: topic, Value: []byte(fmt.Sprint(number))}
		if err := client.ProduceSync(ctx, record).FirstErr(); err != nil {
			return err
		}
	}
	return nil
}

func readGroup(ctx context.Context, secret, group string) error {
	client, err := kgo.NewClient(append(login(secret), kgo.ConsumerGroup(group), kgo.ConsumeTopics(os.Getenv("NAME")),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))...)
	must(err)
	defer client.Close()
	for count := 0; count < 10; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		count += fetches.NumRecords()
	}
	return client.CommitUncommittedOffsets(ctx)
}

// secured uses a secured broker. ci/compat/clients/secured.py describes what it does and its environment variables.
func secured(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 40*time.Second)
	defer cancel()
	secret, name := os.Getenv("SECRET"), os.Getenv("NAME")
	must(write(ctx, secret, name))
	must(readGroup(ctx, secret, name))
	if err := write(ctx, secret, "forbidden"); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		must(fmt.Errorf("another topic: %v", err))
	}
	if err := readGroup(ctx, secret, "forbidden"); !errors.Is(err, kerr.GroupAuthorizationFailed) {
		must(fmt.Errorf("another group: %v", err))
	}
	short, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if err := write(short, os.Getenv("WRONG_SECRET"), name); err == nil {
		must(errors.New("a wrong secret is accepted"))
	}
}
