//go:build medium || long

package clients_test

import (
	"math/rand/v2"
	"net"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/wire"
)

// fioArgs is a verified random load on an image.
func fioArgs(uri, size string, seconds string) []string {
	args := strings.Fields("--name=verify --ioengine=nbd --rw=randwrite --bsrange=512-64k --blockalign=512 --iodepth=16 " +
		"--verify=crc32c --verify_backlog=512 --verify_fatal=1 --fsync=64 --randrepeat=0")
	args = append(args, "--uri="+uri, "--size="+size)
	if seconds != "" {
		args = append(args, "--time_based", "--runtime="+seconds)
	}
	return args
}

// TestFio writes and verifies.
func TestFio(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "fio")
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/disk", "32MiB")
	out := harness.RunTool(t, t.TempDir(), "fio", fioArgs(s.URI("vms/disk"), "32M", "")...)
	if !strings.Contains(out, "err= 0") {
		t.Errorf("fio: %s", out)
	}
}

// TestFioBesideBadClients lets clients send malformed bytes while another one runs fio with verification. Only the bad
// clients are affected.
func TestFioBesideBadClients(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "fio")
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/disk", "32MiB")
	stop := make(chan struct{})
	var bad sync.WaitGroup
	var sessions [4]int
	for i := range sessions {
		bad.Go(func() {
			random := rand.New(rand.NewPCG(uint64(i), 0))
			for {
				select {
				case <-stop:
					return
				default:
				}
				misbehave(random, s.Socket, "vms/disk")
				sessions[i]++
			}
		})
	}
	path, _ := harness.ToolPath("fio")
	fio := exec.Command(path, fioArgs(s.URI("vms/disk"), "32M", "6")...)
	fio.Dir = t.TempDir() // it leaves its state there
	out, err := fio.CombinedOutput()
	close(stop)
	bad.Wait()
	if err != nil || !strings.Contains(string(out), "err= 0") {
		t.Errorf("fio beside bad clients: %v\n%s", err, out)
	}
	t.Logf("%v bad sessions", sessions)
	if code, _ := harness.Get(t, "http://"+s.HTTP+"/healthz"); code != 200 {
		t.Errorf("healthz after it: %d", code)
	}
	s.Terminate()
}

// misbehave is one session of a broken or hostile client: noise instead of its flags, options and requests with false
// lengths, an end in the middle.
func misbehave(random *rand.Rand, socket, export string) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }() // rude on purpose
	_ = conn.SetDeadline(time.Now().Add(2 * time.Second))
	noise := make([]byte, random.IntN(4096))
	for i := range noise {
		noise[i] = byte(random.Uint32())
	}
	clientFlags := []byte{0, 0, 0, 3}
	var say []byte
	switch random.IntN(6) {
	case 0:
		say = noise
	case 1:
		say = append(clientFlags, noise...)
	case 2:
		say = append(clientFlags, wire.AppendOption(nil, wire.OptGo, noise)...)
	case 3:
		long := wire.AppendOption(nil, wire.OptGo, nil)
		copy(long[len(long)-4:], "\xff\xff\xff\xff")
		say = append(append(clientFlags, long...), noise...)
	case 4:
		say = append(enterExport(clientFlags, export), noise...)
	default: // a write that never comes to its end, and one that lies about its length
		say = enterExport(clientFlags, export)
		r := wire.Request{Command: wire.CmdWrite, Offset: random.Uint64(), Length: random.Uint32(), Cookie: 1}
		if random.IntN(2) == 0 {
			r.Offset, r.Length = 0, 1<<20
		}
		say = append(r.Append(say), noise[:min(len(noise), 1000)]...)
	}
	_, _ = conn.Write(say)
	_, _ = conn.Read(make([]byte, 64))
	if random.IntN(2) == 0 {
		_, _ = conn.Read(make([]byte, 4096))
	}
}

// enterExport appends what brings a session to its transmission phase.
func enterExport(b []byte, export string) []byte {
	data := append(wire.AppendString(nil, export), 0, 0)
	return append(b, wire.AppendOption(nil, wire.OptGo, data)...)
}
