package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func randomDisk(length uint64) []byte { return filledWith(rand.New(rand.NewPCG(length, 1)), length) }

func digestOf(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// pipedCommand is a command that runs inside the test, with pipes as its standard input and output.
type pipedCommand struct {
	in        *io.PipeWriter
	out       *io.PipeReader
	interrupt func()
	messages  *sitetest.Log
	code      chan int
}

func (s siteUnderTest) begin(t *testing.T, line string) *pipedCommand {
	stdin, in := io.Pipe()
	out, stdout := io.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	p := &pipedCommand{in, out, cancel, sitetest.NewLog(t, "command"), make(chan int, 1)}
	c := &cli{In: stdin, Out: stdout, Messages: p.messages, timeouts: testTimeouts(t)}
	go func() {
		p.code <- c.runLine(ctx, append(strings.Fields(line), "--nats-url", s.values["nats"], "--timeout", testTimeout.String()))
		stdin.Close()
		stdout.Close()
	}()
	return p
}

// feed returns when the command has read data.
func (p *pipedCommand) feed(t *testing.T, data []byte) {
	t.Helper()
	if _, err := p.in.Write(data); err != nil {
		t.Fatalf("%v: %s", err, p.messages)
	}
}

// take reads n bytes of the output.
func (p *pipedCommand) take(t *testing.T, n int) []byte {
	t.Helper()
	data := make([]byte, n)
	if _, err := io.ReadFull(p.out, data); err != nil {
		t.Fatalf("%v: %s", err, p.messages)
	}
	return data
}

// end ends the input, checks the exit code and the messages, and returns the rest of the output.
func (p *pipedCommand) end(t *testing.T, code int, message string) []byte {
	t.Helper()
	p.in.Close()
	rest, _ := io.ReadAll(p.out)
	if got := <-p.code; got != code || !strings.Contains(p.messages.String(), message) {
		t.Fatalf("exit code %d, want %d and %q: %s", got, code, message, p.messages)
	}
	return rest
}

// has checks that a directory has these images and snapshots, and no client.
func (s siteUnderTest) has(t *testing.T, dir string, want ...string) {
	t.Helper()
	images := lists.Map(shownJSON[[]api.Image](t, s, "image", "list", dir), func(i api.Image) string { return i.Image })
	snapshots := lists.Map(shownJSON[[]api.Snapshot](t, s, "snap", "list", dir), func(s api.Snapshot) string { return s.Image + "@" + s.Snapshot })
	clients := lists.Map(shownJSON[[]api.KnownClient](t, s, "client", "list", dir), func(c api.KnownClient) string { return c.Name })
	if got := slices.Concat(images, snapshots, clients); !slices.Equal(got, want) {
		t.Errorf("%s has %q, want %q", dir, got, want)
	}
}

// process returns a command that runs as a process of its own.
func (s siteUnderTest) process(t *testing.T, temp, line string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "tidemark", append(strings.Fields(line), "--nats-url", s.values["nats"], "--timeout", testTimeout.String())...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "TMPDIR="+temp), sitetest.NewLog(t, "process")
	return cmd
}

func TestImportAndExport(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := siteUnderTest{startServe(t, "--data", t.TempDir())}
	s.run(t, "", "pool", "create", "vms")
	for name, test := range map[string]func(*testing.T, siteUnderTest){
		"sparse": sparseDiskStaysSparse, "pipe": pipeGrowsItsImage, "interrupted": failedImportLeavesNothing, "killed": killedImportIsCleanedUp,
		"moment": exportIsOfOneMoment, "closed": failedExportLeavesNothing, "qcow2": importConverts,
		"kept": protectedSnapshotKeepsACompleteImage, "left": clientStaysAsLongAsItsImage,
	} {
		t.Run(name, func(t *testing.T) { test(t, s) })
	}
}

func sparseDiskStaysSparse(t *testing.T, s siteUnderTest) {
	const size = 1 << 40
	in, out, data := filepath.Join(t.TempDir(), "in"), filepath.Join(t.TempDir(), "out"), randomDisk(1<<20+512)
	offsets := []int64{0, 64<<30 - 4096, size - 2<<20}
	f, err := os.Create(in)
	mustSucceed(t, err)
	for _, off := range offsets {
		_, err = f.WriteAt(data, off)
		mustSucceed(t, err)
	}
	mustSucceed(t, f.Truncate(size))
	mustSucceed(t, f.Close())
	if image := shownJSON[api.Image](t, s, "image", "import", in, "vms/sparse/disk"); image.Size != size || image.UsedBytes > 4<<20 {
		t.Errorf("imported: %+v", image)
	}
	s.run(t, "", "image", "export", "vms/sparse/disk", out)
	f, err = os.Open(out)
	mustSucceed(t, err)
	defer f.Close()
	for _, off := range offsets {
		got := make([]byte, len(data)+4096)
		if _, err := f.ReadAt(got, off); err != nil || !bytes.Equal(got, slices.Concat(data, make([]byte, 4096))) {
			t.Errorf("other bytes at %d: %v", off, err)
		}
	}
	if info, _ := f.Stat(); info.Size() != size || info.Sys().(*syscall.Stat_t).Blocks*512 > 8<<20 {
		t.Errorf("exported: %+v", info.Sys())
	}
	s.has(t, "vms/sparse", "disk")
}

func pipeGrowsItsImage(t *testing.T, s siteUnderTest) {
	const hole = 64 << 20
	data, p := randomDisk(3<<20), s.begin(t, "image import - vms/pipe/disk")
	p.feed(t, data)
	s.run(t, "", "snap", "create", "vms/pipe@half")
	s.has(t, "vms/pipe", "disk.importing", "disk.importing@half", "import of disk")
	p.feed(t, make([]byte, hole))
	p.feed(t, data[:1000])
	p.end(t, 0, "importing vms/pipe/disk: 64MiB")
	s.has(t, "vms/pipe", "disk")
	conn := s.dial(t, "vms/pipe/disk")
	defer conn.Close(t.Context())
	start, end := make([]byte, len(data)), make([]byte, 1024)
	mustSucceed(t, conn.ReadAt(t.Context(), start, 0))
	mustSucceed(t, conn.ReadAt(t.Context(), end, conn.Size()-1024))
	if conn.Size() != 3<<20+hole+1024 || !bytes.Equal(start, data) || !bytes.Equal(end, slices.Concat(data[:1000], make([]byte, 24))) {
		t.Errorf("the image has other content, of %d bytes", conn.Size())
	}
}

func failedImportLeavesNothing(t *testing.T, s siteUnderTest) {
	begin := func() *pipedCommand {
		p := s.begin(t, "image import - vms/failed/disk")
		p.feed(t, randomDisk(2<<20))
		return p
	}
	p := begin()
	s.run(t, "", "snap", "create", "vms/failed@half")
	p.interrupt()
	p.end(t, 1, "interrupted")
	s.has(t, "vms/failed")

	p = begin()
	s.run(t, "", "client", "evict", "vms/failed", "import of disk")
	p.end(t, 5, "evicted")
	s.has(t, "vms/failed")

	p = begin()
	p.feed(t, append([]byte("conectix"), make([]byte, 504)...))
	p.end(t, 2, "add --format vpc")
	s.has(t, "vms/failed")

	p = begin()
	s.run(t, "", "image", "create", "vms/failed/disk", "--size", "1MiB")
	p.end(t, 4, "not free any more")
	s.has(t, "vms/failed", "disk")
	if s.content(t, "vms/failed/disk") != digestOf(make([]byte, 1<<20)) {
		t.Error("the other image has changed")
	}
}

func killedImportIsCleanedUp(t *testing.T, s siteUnderTest) {
	tier.Medium(t)
	temp, data := t.TempDir(), randomDisk(3<<20)
	cmd := s.process(t, temp, "image import - vms/killed/disk")
	in, err := cmd.StdinPipe()
	mustSucceed(t, err)
	mustSucceed(t, cmd.Start())
	_, err = in.Write(data)
	mustSucceed(t, err)
	if code, _, messages := s.try(t, "other", "image", "import", "-", "vms/killed/disk"); code != 5 || !strings.Contains(messages, "another import") {
		t.Errorf("beside a running import: exit code %d: %s", code, messages)
	}
	mustSucceed(t, cmd.Process.Kill())
	cmd.Wait()
	s.has(t, "vms/killed", "disk.importing", "import of disk")
	sitetest.Eventually(t, "the owner misses the import", func() bool {
		return shownJSON[[]api.KnownClient](t, s, "client", "list", "vms/killed")[0].State != api.ClientConnected
	})

	cmd = s.process(t, temp, "image import - vms/killed/disk")
	cmd.Stdin = bytes.NewReader(data[1<<20:])
	mustSucceed(t, cmd.Run())
	s.has(t, "vms/killed", "disk")
	if left, _ := os.ReadDir(temp); len(left) > 0 || s.content(t, "vms/killed/disk") != digestOf(data[1<<20:]) {
		t.Errorf("the image has other content, or %v is left", left)
	}
}

// beginProtected begins to import data as disk, and protects the snapshot disk.importing@half.
func (s siteUnderTest) beginProtected(t *testing.T, dir string, data []byte) *pipedCommand {
	t.Helper()
	p := s.begin(t, "image import - "+dir+"/disk")
	p.feed(t, data)
	s.run(t, "", "snap", "create", dir+"@half")
	s.run(t, "", "snap", "protect", dir+"/disk.importing@half")
	return p
}

func protectedSnapshotKeepsACompleteImage(t *testing.T, s siteUnderTest) {
	data := randomDisk(2 << 20)
	s.beginProtected(t, "vms/kept", data).end(t, 5, "image rename vms/kept/disk.importing disk")
	s.has(t, "vms/kept", "disk.importing", "disk.importing@half")
	s.run(t, "", "snap", "unprotect", "vms/kept/disk.importing@half")
	s.run(t, "", "snap", "remove", "vms/kept/disk.importing@half")
	s.run(t, "", "image", "rename", "vms/kept/disk.importing", "disk")
	if s.content(t, "vms/kept/disk") != digestOf(data) {
		t.Error("the image has other content")
	}
}

func clientStaysAsLongAsItsImage(t *testing.T, s siteUnderTest) {
	tier.Medium(t)
	importAgain := func(want int, message string) {
		t.Helper()
		if code, _, messages := s.try(t, "other", "image", "import", "-", "vms/left/disk"); code != want || !strings.Contains(messages, message) {
			t.Fatalf("exit code %d, want %d and %q: %s", code, want, message, messages)
		}
	}
	p := s.beginProtected(t, "vms/left", randomDisk(2<<20))
	p.interrupt()
	p.end(t, 1, "vms/left/disk.importing may remain")
	sitetest.Eventually(t, "the owner misses the import", func() bool {
		clients := shownJSON[[]api.KnownClient](t, s, "client", "list", "vms/left")
		return len(clients) == 1 && clients[0].State != api.ClientConnected
	})
	importAgain(5, "is protected")
	s.has(t, "vms/left", "disk.importing", "disk.importing@half", "import of disk")

	// Both go even if the name is taken, as it is after a kill that follows the rename.
	s.run(t, "", "snap", "unprotect", "vms/left/disk.importing@half")
	s.run(t, "", "image", "create", "vms/left/disk", "--size", "1MiB")
	importAgain(4, "image vms/left/disk exists")
	s.has(t, "vms/left", "disk")
}

func exportIsOfOneMoment(t *testing.T, s siteUnderTest) {
	data := randomDisk(8 << 20) // more than an export reads ahead
	s.run(t, string(data), "image", "import", "-", "vms/moment/disk")
	p := s.begin(t, "image export vms/moment/disk -")
	first := p.take(t, 1)
	s.run(t, "", "image", "fill", "vms/moment/disk", "--offset", "0", "--length", "8MiB", "--pattern", "ee")
	s.run(t, "", "image", "export", "vms/moment/disk", os.DevNull) // a second one leaves the snapshot of the first
	s.run(t, "", "image", "rename", "vms/moment/disk", "renamed")
	if !bytes.Equal(append(first, p.end(t, 0, "100% of 8MiB")...), data) {
		t.Error("the export has other content")
	}
	s.has(t, "vms/moment", "renamed")
}

func failedExportLeavesNothing(t *testing.T, s siteUnderTest) {
	s.run(t, "", "image", "create", "vms/closed/disk", "--size", "8MiB")
	s.run(t, "", "image", "fill", "vms/closed/disk", "--offset", "0", "--length", "8MiB", "--pattern", "ee")
	p := s.begin(t, "image export vms/closed/disk -")
	p.take(t, 1)
	p.interrupt()
	p.end(t, 1, "interrupted")

	s.run(t, "", "snap", "create", "vms/closed/disk@s")
	p = s.begin(t, "image export vms/closed/disk@s -")
	p.take(t, 1)
	s.run(t, "", "snap", "remove", "vms/closed/disk@s")
	p.end(t, 3, "removed during the export")

	cmd := s.process(t, t.TempDir(), "image export vms/closed/disk -") // as with `| head`
	out, err := cmd.StdoutPipe()
	mustSucceed(t, err)
	mustSucceed(t, cmd.Start())
	_, err = out.Read(make([]byte, 1))
	mustSucceed(t, err)
	out.Close()
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("with a closed pipe: %v", cmd.ProcessState)
	}
	s.has(t, "vms/closed", "disk")
}

func importConverts(t *testing.T, s siteUnderTest) {
	if _, err := exec.LookPath("qemu-img"); err != nil {
		tier.Missing(t, "qemu-img is missing: install the Debian package qemu-utils")
	}
	raw, data := filepath.Join(t.TempDir(), "disk"), slices.Concat(randomDisk(3<<20), make([]byte, 5<<20))
	mustSucceed(t, os.WriteFile(raw, data, 0o600))
	mustSucceed(t, exec.CommandContext(t.Context(), "qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, raw+".qcow2").Run())
	image := shownJSON[api.Image](t, s, "image", "import", raw+".qcow2", "vms/qcow2/disk", "--format", "qcow2")
	if image.UsedBytes > 3<<20 || s.content(t, image.Name) != digestOf(data) {
		t.Errorf("other content: %+v", image)
	}
	s.has(t, "vms/qcow2", "disk")
}

func TestExportAtAReplica(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	pair := mirroredPair(t, "vms/a")
	east, west, data := siteUnderTest{pair.east}, siteUnderTest{pair.west}, randomDisk(8<<20)
	east.run(t, string(data), "image", "import", "-", "vms/a/new")
	east.run(t, "", "snap", "create", "vms/a/new@s")
	pair.await(pair.west, "the snapshot arrives", "image", "export", "vms/a/new@s", os.DevNull)
	if west.run(t, "", "image", "export", "vms/a/new", "-") != string(data) {
		t.Error("the replica's image has other content")
	}
	if code, _, messages := west.try(t, "data", "image", "import", "-", "vms/a/other"); code != 5 || !strings.Contains(messages, "not primary") {
		t.Errorf("an import at the replica: exit code %d: %s", code, messages)
	}

	image, snapshot := west.begin(t, "image export vms/a/new -"), west.begin(t, "image export vms/a/new@s -")
	image.take(t, 1)
	first := snapshot.take(t, 1)
	east.run(t, "", "image", "fill", "vms/a/new", "--offset", "7MiB", "--length", "512", "--pattern", "ee")
	sitetest.Eventually(t, "the write arrives", func() bool { return west.content(t, "vms/a/new") != digestOf(data) })
	image.end(t, 5, "has changed during the export")
	if !bytes.Equal(append(first, snapshot.end(t, 0, "")...), data) {
		t.Error("the replica's snapshot has other content")
	}
}

func TestImportAndExportWithKeys(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	remote, local := shellUser{t, t.TempDir()}, shellUser{t, t.TempDir()}
	site := startSecure(t, "east", remote)
	remote.must("tidemark context use at-east && tidemark pool create vms")
	local.must("echo local | tidemark image import - vms/a/local --nats-url " + site.values["nats"])
	out := remote.must("tidemark image export vms/a/local - | tidemark image import - vms/a/remote >&2 && tidemark image export vms/a/remote /dev/stdout")
	if out != "local\n"+string(make([]byte, 506)) {
		t.Errorf("exported %q", out)
	}
}
