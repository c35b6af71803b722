// Measures what this machine can do without a broker, to compare a broker's figures with. Prints JSON.
//
//	limits FOLDER CORE CORE [record|stream]
//
// The first core is the broker's, the second the client's. With `record`, only what a single durable record needs is
// measured, which takes two seconds. With `stream`, only the disk's stream is measured.
package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

const (
	fileBytes      = 64 << 20
	largeBytes     = 64 << 20
	streamBytes    = 1 << 30
	streamWrite    = 4 << 20
	streamTime     = 2 * time.Second
	loopbackBytes  = 4 << 30
	roundTrips     = 20000
	messageBytes   = 100
	writesTime     = time.Second
	repeats        = 20
	crcRepeats     = 2000
	crcBytes       = 1 << 20
	alignment      = 4096
	gigabyte       = 1e9
	microsPerNano  = 1e-3
	highPercentile = 99
)

// spread has the median and the 99th percentile of many times, in microseconds.
type spread struct {
	P50 float64 `json:"p50"`
	P99 float64 `json:"p99"`
}

func main() {
	onlyRecord := len(os.Args) == 5 && os.Args[4] == "record"
	onlyStream := len(os.Args) == 5 && os.Args[4] == "stream"
	if len(os.Args) != 4 && !onlyRecord && !onlyStream {
		fmt.Fprintln(os.Stderr, "usage: limits FOLDER CORE CORE [record|stream]")
		os.Exit(2)
	}
	here, there := core(os.Args[2]), core(os.Args[3])
	pin(here)
	found, sizes := map[string]any{}, map[string]int{"4k": 4 << 10}
	if !onlyRecord {
		found["flushed_stream_MB_s"] = stream(os.Args[1])
		if onlyStream {
			show(found)
			return
		}
		found["memory_copy_GB_s"], found["crc32c_GB_s"], found["loopback_GB_s"] = memoryCopy(), crc(), loopback(there)
		sizes["128k"], sizes["1m"] = 128<<10, 1<<20
	}
	for name, size := range sizes {
		times := writes(os.Args[1], size)
		found["write_flush_"+name+"_us"] = spreadOf(times)
		total := time.Duration(0)
		for _, each := range times {
			total += each
		}
		found["write_flush_"+name+"_MB_s"] = float64(size*len(times)) / 1e6 / total.Seconds()
	}
	found["loopback_round_trip_us"] = spreadOf(pingPong(there))
	show(found)
}

func show(found map[string]any) {
	text, err := json.Marshal(found)
	check(err)
	fmt.Println(string(text))
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "limits:", err)
		os.Exit(1)
	}
}

func core(text string) int {
	number, err := strconv.Atoi(text)
	check(err)
	return number
}

// pin binds the calling goroutine's thread to a CPU core.
func pin(core int) {
	runtime.LockOSThread()
	var set unix.CPUSet
	set.Set(core)
	check(unix.SchedSetaffinity(0, &set))
}

func spreadOf(times []time.Duration) spread {
	slices.Sort(times)
	at := func(percent int) float64 { return float64(times[(len(times)-1)*percent/100]) * microsPerNano }
	return spread{at(50), at(highPercentile)}
}

// writes times a write with a flush to the device, again and again, in a file whose blocks are already allocated.
func writes(folder string, size int) []time.Duration {
	path := filepath.Join(folder, "limits")
	check(os.WriteFile(path, make([]byte, fileBytes), 0o600))
	defer os.Remove(path)
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_DIRECT, 0)
	check(err)
	defer unix.Close(fd)
	check(unix.Fsync(fd))
	block := randomBlock(size)
	var times []time.Duration
	for begun := time.Now(); time.Since(begun) < writesTime; {
		at := time.Now()
		_, err := unix.Pwrite(fd, block[:size], int64(len(times)*size%fileBytes))
		check(err)
		check(unix.Fdatasync(fd))
		times = append(times, time.Since(at))
	}
	return times
}

// stream writes a new file from its start, and flushes after each large write. Returns MB/s.
func stream(folder string) float64 {
	path := filepath.Join(folder, "stream")
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_RDWR|unix.O_DIRECT, 0o600)
	check(err)
	// The space is given back before the next measurement begins.
	defer unix.Sync()
	defer unix.Close(fd)
	check(os.Remove(path))
	check(unix.Fallocate(fd, 0, 0, streamBytes))
	block, begun, written := randomBlock(streamWrite), time.Now(), 0
	for ; written < streamBytes && time.Since(begun) < streamTime; written += streamWrite {
		_, err := unix.Pwrite(fd, block, int64(written))
		check(err)
		check(unix.Fdatasync(fd))
	}
	return float64(written) / 1e6 / time.Since(begun).Seconds()
}

// randomBlock returns aligned memory with random bytes, because some disks write zeros faster than data.
func randomBlock(size int) []byte {
	block, err := unix.Mmap(-1, 0, max(size, alignment), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	check(err)
	_, err = rand.Read(block)
	check(err)
	return block
}

func memoryCopy() float64 {
	from, to := make([]byte, largeBytes), make([]byte, largeBytes)
	for at := range from {
		from[at] = byte(at)
	}
	copy(to, from)
	begun := time.Now()
	for range repeats {
		copy(to, from)
	}
	return repeats * largeBytes / gigabyte / time.Since(begun).Seconds()
}

func crc() float64 {
	table, data := crc32.MakeTable(crc32.Castagnoli), make([]byte, crcBytes)
	sum := uint32(0)
	begun := time.Now()
	for range crcRepeats {
		sum = crc32.Update(sum, table, data)
	}
	return crcRepeats * crcBytes / gigabyte / time.Since(begun).Seconds()
}

// connected runs a function on another core with one end of a loopback connection, and returns the other end.
func connected(core int, there func(fd int)) int {
	listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	check(err)
	defer unix.Close(listener)
	check(unix.Bind(listener, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	check(unix.Listen(listener, 1))
	address, err := unix.Getsockname(listener)
	check(err)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	check(err)
	check(unix.Connect(fd, address))
	other, _, err := unix.Accept(listener)
	check(err)
	for _, end := range []int{fd, other} {
		check(unix.SetsockoptInt(end, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1))
	}
	go func() {
		pin(core)
		there(other)
		unix.Close(other)
	}()
	return fd
}

// pingPong times round trips of a small message.
func pingPong(core int) []time.Duration {
	fd := connected(core, func(fd int) {
		message := make([]byte, messageBytes)
		for {
			if got, err := unix.Read(fd, message); err != nil || got == 0 {
				return
			}
			_, err := unix.Write(fd, message)
			check(err)
		}
	})
	defer unix.Close(fd)
	message, times := make([]byte, messageBytes), make([]time.Duration, roundTrips)
	for nth := range times {
		at := time.Now()
		_, err := unix.Write(fd, message)
		check(err)
		_, err = unix.Read(fd, message)
		check(err)
		times[nth] = time.Since(at)
	}
	return times
}

// loopback measures the throughput of a loopback connection with writes of 1 MiB, in GB/s.
func loopback(core int) float64 {
	done := make(chan struct{})
	fd := connected(core, func(fd int) {
		buffer := make([]byte, 1<<20)
		for {
			if got, err := unix.Read(fd, buffer); err != nil || got == 0 {
				close(done)
				return
			}
		}
	})
	piece := make([]byte, 1<<20)
	begun := time.Now()
	for sent := 0; sent < loopbackBytes; {
		wrote, err := unix.Write(fd, piece)
		check(err)
		sent += wrote
	}
	unix.Close(fd)
	<-done
	return loopbackBytes / gigabyte / time.Since(begun).Seconds()
}
