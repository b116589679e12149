//go:build medium || long

package jobs_test

import (
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// storageDaemon is a qemu-storage-daemon with a chain of qcow2 files, whose top it exports over NBD as "top".
type storageDaemon struct {
	t    *testing.T
	dir  string
	conn net.Conn
	in   *json.Decoder
	told []string // the status of each JOB_STATUS_CHANGE, and the names of the other events
}

// startStorageDaemon makes a chain, base first, and serves it. Each layer is a file and a node of its name, and is
// written by a command of qemu-io.
func startStorageDaemon(t *testing.T, size int, layers ...[2]string) *storageDaemon {
	t.Helper()
	q := &storageDaemon{t: t, dir: harness.ShortDir(t)}
	program, _ := harness.ToolPath("qemu-storage-daemon") // the test has needed it
	command, below := []string{program}, ""
	for _, layer := range layers {
		name, file := layer[0], filepath.Join(q.dir, layer[0])
		create, node := []string{"create", "-f", "qcow2"}, "driver=qcow2,node-name="+name+",file.driver=file,file.filename="+file
		if below != "" {
			create, node = append(create, "-b", below, "-F", "qcow2"), node+",backing="+below
		}
		harness.RunTool(t, q.dir, "qemu-img", append(create, file, fmt.Sprint(size))...)
		harness.RunTool(t, q.dir, "qemu-io", "-c", layer[1], file)
		command, below = append(command, "--blockdev", node), name
	}
	// With wait=off qemu can take a connection while its monitor moves to another thread, and then garbles or misses
	// what it is sent.
	harness.StartProcess(t, "qemu-storage-daemon", filepath.Join(q.dir, "log"), append(command,
		"--nbd-server", "addr.type=unix,addr.path="+filepath.Join(q.dir, "nbd"), "--export", "type=nbd,id=e,node-name=top,name=top,writable=on",
		"--chardev", "socket,id=qmp,server=on,wait=on,path="+filepath.Join(q.dir, "qmp"), "--monitor", "chardev=qmp")...)
	harness.AwaitEvery(t, harness.FastPoll, harness.WaitTimeout, "qemu-storage-daemon listens", func() (err error) {
		q.conn, err = net.Dial("unix", filepath.Join(q.dir, "qmp"))
		return err
	})
	t.Cleanup(func() { _ = q.conn.Close() }) // nothing is written at the end
	q.in = json.NewDecoder(q.conn)
	q.next() // QMP's banner
	q.must("qmp_capabilities", "{}")
	return q
}

// next reads one message, and reports whether it answers a command, and with which error.
func (q *storageDaemon) next() (answers bool, refusal string) {
	q.t.Helper()
	var m struct {
		Event  string
		Data   struct{ Status string }
		Return any
		Error  struct{ Desc string }
	}
	_ = q.conn.SetDeadline(time.Now().Add(harness.WaitTimeout)) // or the read fails
	if err := q.in.Decode(&m); err != nil {
		q.t.Fatalf("QMP, after %q: %v\n%s", q.told, err, harness.TailOf(filepath.Join(q.dir, "log")))
	}
	if m.Event == "JOB_STATUS_CHANGE" {
		m.Event = m.Data.Status
	}
	if m.Event != "" {
		q.told = append(q.told, m.Event)
	}
	return m.Return != nil || m.Error.Desc != "", m.Error.Desc
}

// execute sends a command and returns why it was refused, nothing if it was not.
func (q *storageDaemon) execute(command, arguments string) string {
	q.t.Helper()
	if _, err := fmt.Fprintf(q.conn, `{"execute": %q, "arguments": %s}`, command, arguments); err != nil {
		q.t.Fatal(err)
	}
	for {
		if answers, refusal := q.next(); answers {
			return refusal
		}
	}
}

func (q *storageDaemon) must(command, arguments string) {
	q.t.Helper()
	if refusal := q.execute(command, arguments); refusal != "" {
		q.t.Fatalf("%s %s: %s", command, arguments, refusal)
	}
}

func (q *storageDaemon) awaitEvent(event string) {
	q.t.Helper()
	for !slices.Contains(q.told, event) {
		q.next()
	}
}

// exports returns what reads and writes the daemon's exports like those of a site.
func (q *storageDaemon) exports() *harness.Site {
	return &harness.Site{T: q.t, Name: "qemu", Socket: filepath.Join(q.dir, "nbd")}
}

// content returns what a node shows.
func (q *storageDaemon) content(node string) []byte {
	q.t.Helper()
	q.must("block-export-add", fmt.Sprintf(`{"type": "nbd", "id": %q, "node-name": %[1]q}`, node))
	return harness.ContentOf(q.exports(), node)
}
