// Command guest is the only program of the virtual machine of TestGuest. It writes to two disks and reads them back: a
// virtio disk, and a device of the kernel's NBD client, which it attaches by running its arguments.
//
// It talks on the console, in lines that begin with "guest: ". The first error ends it. It takes two orders:
//
//	work   answers when every writer has written and flushed more, with the longest request since the last answer
//	end    stops the writers, reads both disks, and answers with the SHA-256 of what it wrote to each
package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	blockBytes     = 4096
	writersPerDisk = 2
	flushEvery     = 8 // writes
)

func say(format string, args ...any) { fmt.Printf("guest: "+format+"\n", args...) }

// check ends the guest at an error. The kernel panics when init ends, and qemu exits.
func check(err error) {
	if err != nil {
		say("error %v in %q", err, debug.Stack()) // of a system call there is only a number
		_ = unix.IoctlSetInt(1, unix.TCSBRK, 1)   // tcdrain: the line is to be out before the panic
		os.Exit(1)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	check(unix.Mount("dev", "/dev", "devtmpfs", 0, ""))
	check(unix.Mount("sys", "/sys", "sysfs", 0, ""))
	for _, module := range must(filepath.Glob("/modules/*")) {
		check(unix.InitModule(must(os.ReadFile(module)), ""))
	}
	attach(os.Args[1:])
	disks := []*disk{openDisk("/dev/vda"), openDisk("/dev/nbd0")}
	say("ready")
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		answer := orders.Text()
		for _, d := range disks {
			answer += " " + map[string]func() string{"work": d.work, "end": d.end}[orders.Text()]()
		}
		say("%s", answer)
	}
}

// attach runs nbd-client. No socket of the host can be seen here, so one of the same name leads there, byte for byte,
// through a virtio port.
func attach(command []string) {
	path := command[slices.Index(command, "-unix")+1]
	check(os.MkdirAll(filepath.Dir(path), 0o700))
	listener := must(unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0))
	check(unix.Bind(listener, &unix.SockaddrUnix{Name: path}))
	check(unix.Listen(listener, 1))
	go func() {
		fd, _, err := unix.Accept(listener)
		check(err)
		client := os.NewFile(uintptr(fd), path)
		var ports []string
		for len(ports) == 0 { // the driver hears of its port a moment after it is loaded
			ports = must(filepath.Glob("/dev/vport*"))
		}
		port := must(os.OpenFile(ports[0], os.O_RDWR, 0))
		must(port.Write([]byte{0})) // has the host connect now: a server does not wait for a boot
		go func() { must(io.Copy(port, struct{ io.Reader }{client})) }()
		must(io.Copy(client, struct{ io.Reader }{port}))
	}()
	if out, err := exec.Command("/"+command[0], command[1:]...).CombinedOutput(); err != nil {
		check(fmt.Errorf("%s: %w: %q", command, err, out))
	}
}

// disk is a block device, past the page cache, and its writers.
type disk struct {
	file    *os.File
	written []byte // what it must hold
	flushed []chan struct{}
	stop    chan struct{}
	writers sync.WaitGroup

	mu      sync.Mutex
	longest time.Duration
}

func openDisk(path string) *disk {
	d := &disk{file: must(os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0)), stop: make(chan struct{})}
	d.written = make([]byte, must(d.file.Seek(0, io.SeekEnd)))
	share := len(d.written) / writersPerDisk
	for i := range writersPerDisk {
		flushed := make(chan struct{})
		d.flushed = append(d.flushed, flushed)
		d.writers.Go(func() { d.write(i*share, share/blockBytes, flushed) })
	}
	return d
}

// write changes blocks of its own at random. It reads each before it overwrites it, so no lost write stays hidden.
func (d *disk) write(start, blocks int, flushed chan<- struct{}) {
	block := alignedBlock()
	for number := uint64(1); ; number++ {
		offset := start + rand.IntN(blocks)*blockBytes
		d.verify(block, offset)
		for at := 0; at < blockBytes; at += 16 {
			binary.BigEndian.PutUint64(block[at:], number)
			binary.BigEndian.PutUint64(block[at+8:], rand.Uint64())
		}
		binary.BigEndian.PutUint32(block[blockBytes-4:], crc32.ChecksumIEEE(block[:blockBytes-4]))
		d.timed(func() { must(d.file.WriteAt(block, int64(offset))) })
		copy(d.written[offset:], block)
		if number%flushEvery != 0 {
			continue
		}
		d.timed(func() { check(d.file.Sync()) })
		select {
		case flushed <- struct{}{}:
		case <-d.stop:
			return
		default:
		}
	}
}

// verify reads a block. Its number and checksum tell a stale block from a damaged one.
func (d *disk) verify(block []byte, offset int) {
	d.timed(func() { must(d.file.ReadAt(block, int64(offset))) })
	if want := d.written[offset:][:blockBytes]; !bytes.Equal(block, want) {
		whole := binary.BigEndian.Uint32(block[blockBytes-4:]) == crc32.ChecksumIEEE(block[:blockBytes-4])
		check(fmt.Errorf("%s at %d holds write %d (checksum right: %t), not write %d",
			d.file.Name(), offset, binary.BigEndian.Uint64(block), whole, binary.BigEndian.Uint64(want)))
	}
}

func (d *disk) timed(request func()) {
	began := time.Now()
	request()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.longest = max(d.longest, time.Since(began))
}

func (d *disk) work() string {
	for range 3 { // the first flush may be older than the order
		for _, flushed := range d.flushed {
			<-flushed
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	longest := d.longest
	d.longest = 0
	return fmt.Sprintf("%s=%s", d.file.Name(), longest.Round(time.Millisecond))
}

func (d *disk) end() string {
	close(d.stop)
	d.writers.Wait()
	block := alignedBlock()
	for offset := 0; offset < len(d.written); offset += blockBytes {
		d.verify(block, offset)
	}
	return fmt.Sprintf("%x", sha256.Sum256(d.written))
}

// alignedBlock returns memory that O_DIRECT takes.
func alignedBlock() []byte {
	return must(unix.Mmap(-1, 0, blockBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE))
}
