// Sends malformed frames to a broker with SASL, over many connections at the same time (see ci/security/hostile).
//
// The broker has to answer or to close the connection. The program ends with status 1 if it does neither for 30 s.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"os"
	"sync"
	"time"
)

const (
	patience = 30 * time.Second
	// A response may be as large as the answer to a request for all topics. These brokers have few.
	responseMax = 1 << 20
	// The correlation ID of the request that follows each frame. The broker answers it, or closes the connection.
	lastID = 0x7fffffff

	saslHandshake    = 17
	apiVersions      = 18
	saslAuthenticate = 36
)

// Requests with long decoders, and their highest versions.
var requests = [][2]int16{
	{0, 12}, {1, 12}, {2, 10}, {3, 12}, {8, 9}, {9, 9}, {11, 9}, {17, 1}, {18, 4}, {19, 7}, {22, 5}, {36, 2},
}

// Lengths that claim far more than there is.
var claims = []string{"\x7f\xff\xff\xff", "\xff\xff\xff\xff\x07", "\x7f\xff"}

type attacker struct {
	address string
	// Nil without TLS.
	tls      *tls.Config
	password string
}

func request(key, version int16, id int32, body []byte) []byte {
	frame := binary.BigEndian.AppendUint32(nil, uint32(10+len(body)))
	frame = binary.BigEndian.AppendUint16(frame, uint16(key))
	frame = binary.BigEndian.AppendUint16(frame, uint16(version))
	frame = binary.BigEndian.AppendUint32(frame, uint32(id))
	return append(append(frame, 0xff, 0xff), body...)
}

// Returns a frame, and whether it is incomplete, so that the broker would wait for the rest.
func malformed(rng *rand.Rand) ([]byte, bool) {
	noise := make([]byte, rng.Intn(200))
	rng.Read(noise)
	framed := func(length uint32) []byte {
		return append(binary.BigEndian.AppendUint32(nil, length), noise...)
	}
	kind := rng.Intn(6)
	switch kind {
	case 0:
		lengths := []uint32{0, 1<<32 - 1, 1 << 31, 1<<31 - 1, 1 << 29}
		return framed(lengths[rng.Intn(len(lengths))]), true
	case 1:
		return framed(uint32(len(noise) + 1 + rng.Intn(1<<20))), true
	case 2:
		return framed(uint32(len(noise))), false
	}
	chosen := requests[rng.Intn(len(requests))]
	key, version := chosen[0], chosen[1]
	if kind == 3 {
		noise = append([]byte(claims[rng.Intn(len(claims))]), noise...)
	}
	if kind == 5 {
		version = int16(rng.Intn(31) - 1)
	}
	return request(key, version, int32(rng.Intn(1000)), noise), false
}

// Reads responses up to the one with this ID.
func answer(stream io.Reader, id uint32) ([]byte, error) {
	for {
		var length [4]byte
		if _, err := io.ReadFull(stream, length[:]); err != nil {
			return nil, err
		}
		size := binary.BigEndian.Uint32(length[:])
		if size < 4 || size > responseMax {
			log.Fatalf("a response claims to have %d bytes", size)
		}
		response := make([]byte, size)
		if _, err := io.ReadFull(stream, response); err != nil {
			return nil, err
		}
		if binary.BigEndian.Uint32(response) == id {
			return response[4:], nil
		}
	}
}

func (a *attacker) connect() (net.Conn, error) {
	stream, err := net.DialTimeout("tcp", a.address, patience)
	if err != nil {
		return nil, err
	}
	stream.SetDeadline(time.Now().Add(patience))
	if a.tls != nil {
		encrypted := tls.Client(stream, a.tls)
		if err := encrypted.Handshake(); err != nil {
			return nil, fmt.Errorf("TLS handshake: %w", err)
		}
		stream = encrypted
	}
	if a.password == "" {
		return stream, nil
	}
	token := "\x00alice\x00" + a.password
	body := append(binary.BigEndian.AppendUint32(nil, uint32(len(token))), token...)
	stream.Write(request(saslHandshake, 1, 1, []byte("\x00\x05PLAIN")))
	if _, err := answer(stream, 1); err != nil {
		return nil, fmt.Errorf("SaslHandshake: %w", err)
	}
	stream.Write(request(saslAuthenticate, 0, 2, body))
	response, err := answer(stream, 2)
	if err != nil || response[0] != 0 || response[1] != 0 {
		return nil, fmt.Errorf("the attacker can't log in: %w", err)
	}
	return stream, nil
}

// Sends a frame. Returns false if the connection can't be used any more.
func send(stream net.Conn, frame []byte, isIncomplete bool) bool {
	stream.SetDeadline(time.Now().Add(patience))
	if isIncomplete {
		stream.Write(frame)
		return false
	}
	if _, err := stream.Write(append(frame, request(apiVersions, 0, lastID, nil)...)); err != nil {
		return false
	}
	_, err := answer(stream, lastID)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		log.Fatalf("no answer within %v to the frame %s", patience, hex.EncodeToString(frame))
	}
	return err == nil
}

// Sends frames one after the other, over a new connection whenever the last one was closed.
func (a *attacker) run(frames int, rng *rand.Rand) {
	var stream net.Conn
	for range frames {
		if stream == nil {
			var err error
			if stream, err = a.connect(); err != nil {
				log.Fatal(err)
			}
		}
		frame, isIncomplete := malformed(rng)
		if !send(stream, frame, isIncomplete) {
			stream.Close()
			stream = nil
		}
	}
	if stream != nil {
		stream.Close()
	}
}

func encryption(certificate string) *tls.Config {
	if certificate == "" {
		return nil
	}
	pem, err := os.ReadFile(certificate)
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots, ServerName: "localhost", ClientSessionCache: tls.NewLRUClientSessionCache(0)}
}

func main() {
	log.SetFlags(0)
	address := flag.String("address", "", "HOST:PORT of the broker")
	certificate := flag.String("certificate", "", "PEM file that the broker's certificate is checked with; empty: no TLS")
	password := flag.String("password", "", "log in as alice with this password first; empty: don't log in")
	frames := flag.Int("frames", 1000, "how many frames to send")
	connections := flag.Int("connections", 100, "how many connections to use at the same time")
	seed := flag.Int64("seed", 1, "determines the frames")
	flag.Parse()

	attack := &attacker{*address, encryption(*certificate), *password}
	var running sync.WaitGroup
	for nth := range *connections {
		running.Add(1)
		go func() {
			defer running.Done()
			share := (*frames + *connections - 1 - nth) / *connections
			attack.run(share, rand.New(rand.NewSource(*seed*int64(*connections)+int64(nth))))
		}()
	}
	running.Wait()
}
