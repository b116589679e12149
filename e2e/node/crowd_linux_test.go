//go:build medium || long

package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

// TestCrowdNumbers measures what so many directories cost of which none is written: the part of a processor at a
// site that mirrors none, at a primary's and a replica's, and connections between those. Then how soon one write is there.
// It runs only when TIDEMARK_NUMBERS says how many directories:
//
//	TIDEMARK_NUMBERS=1000 go test -tags medium -run TestCrowdNumbers -timeout 2h -v ./e2e/node
func TestCrowdNumbers(t *testing.T) {
	directories := harness.NumbersRounds(t)
	sites := [3]crowded{startCrowded(t, "east", directories), startCrowded(t, "west", directories), startCrowded(t, "unmirrored", directories)}
	east, west := sites[0].Site, sites[1].Site
	harness.Peers(t, "vms", east, west)
	name := func(i int) events.DirectoryName {
		return events.DirectoryName{Pool: "vms", Path: fmt.Sprintf("/d%05d", i)}
	}
	create := func(nc *nats.Conn, i int) error {
		return api.DirectoryCreate.Do(t.Context(), api.ToSite(nc), name(i))
	}
	sites[2].Must("pool", "create", "vms")
	harness.AtAll(t, sites[2].Site, directories, create)
	began := time.Now()
	harness.AtAll(t, east, directories, create)
	east.CreateImage("vms/d00000/disk", "1MiB")
	t.Logf("%d directories were made in %s", directories, harness.Seconds(began))
	began = time.Now()
	harness.AtAll(t, west, directories, func(nc *nats.Conn, i int) error {
		return api.MirrorAdd.Do(t.Context(), api.ToSite(nc), api.Track{DirectoryName: name(i)})
	})
	awaitAllLevel(t, west)
	t.Logf("they were followed in %s", harness.Seconds(began))
	// In the first span NATS still tidies up. The second has a collection, and each of NATS's timers of a stream.
	for _, idle := range []time.Duration{150 * time.Second, time.Hour} {
		before := [3]usage{sites[0].usage(t), sites[1].usage(t), sites[2].usage(t)}
		<-time.After(idle)
		for i, s := range sites {
			now := s.usage(t)
			t.Logf("%s: %.2f %% of a processor, %d sockets, %d files, %d MiB in %d processes", s.Name,
				100*(now.processor-before[i].processor).Seconds()/idle.Seconds(), now.sockets, now.files, now.kiB>>10, len(s.processes))
		}
	}
	if len(sites[0].processes) > 1 {
		east.Socket = strings.TrimSuffix(east.Socket, "n1") + harness.Query[struct {
			Node string `json:"node"`
		}](east, "dir", "info", "vms/d00000").Node
	}
	began = time.Now()
	east.Put("vms/d00000/disk", 0, harness.Fresh(t, 4<<10))
	harness.AwaitLevel(t, east, west, "vms/d00000")
	t.Logf("a write was there after %s", harness.Seconds(began))

	for _, p := range sites[0].processes {
		p.Pause()
	}
	harness.Await(t, harness.WaitTimeout, "west notices", func() error { return harness.Unless(!allLevel(west), "it does not") })
	for _, p := range sites[0].processes {
		p.Resume()
	}
	began = time.Now()
	awaitAllLevel(t, west)
	t.Logf("after an interruption all were followed again within %s", harness.Seconds(began))
}

func awaitAllLevel(t *testing.T, s *harness.Site) {
	t.Helper()
	harness.Await(t, time.Hour, "all are followed", func() error { return harness.Unless(allLevel(s), "not yet") })
}

func allLevel(s *harness.Site) bool {
	all, err := harness.Try[[]harness.MirrorState](s, "mirror", "status")
	return err == nil && !slices.ContainsFunc(all, func(m harness.MirrorState) bool { return m.State != "replaying" || m.Entries > 0 || m.Unheard > 0 })
}

// crowded is a site with so many directories that one process may not open enough files for them.
type crowded struct {
	*harness.Site
	processes []*harness.Process
}

// startCrowded starts a site for many directories: as one process, or as two nodes with a NATS server
// beside them.
func startCrowded(t *testing.T, name string, directories int) crowded {
	t.Helper()
	const one = 3000
	if directories <= one {
		s := harness.StartSite(t, name)
		return crowded{s, []*harness.Process{s.Process}}
	}
	program, err := harness.NATSServer()
	if err != nil {
		t.Fatal(err)
	}
	s := harness.NewSite(t, name)
	config := filepath.Join(s.Dir, "nats.conf")
	text := fmt.Sprintf("listen: %s\njetstream { store_dir: %q, max_file_store: 10TB }\n", s.NATS, filepath.Join(s.Dir, "nats"))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	all := []*harness.Process{harness.StartProcess(t, name+"/nats", filepath.Join(s.Dir, "nats.log"), program, "-c", config)}
	harness.Await(t, harness.WaitTimeout, "NATS answers", func() error {
		nc, err := nats.Connect(s.URL())
		if err == nil {
			nc.Close()
		}
		return err
	})
	for _, node := range []string{"n1", "n2"} {
		flags := []string{"--node", node, "--nats-url", s.URL(), "--durability", "relaxed", "--journal-max-bytes", "64MiB", "--nbd", "unix:" + s.Socket + node, "--http", ""}
		p := s.ServeAt(filepath.Join(s.Dir, node), node, flags...)
		p.AwaitReady(t)
		all = append(all, p)
	}
	s.Socket += "n1"
	s.Process = all[1]
	return crowded{s, all}
}

// usage is what the processes of a site take.
type usage struct {
	processor           time.Duration
	sockets, files, kiB int
}

func (c crowded) usage(t *testing.T) (u usage) {
	t.Helper()
	for _, p := range c.processes {
		u.processor += harness.ProcessorTime(t, p.PID())
		now, _ := harness.ResidentKiB(t, p)
		u.kiB += now
		dir := fmt.Sprintf("/proc/%d/fd", p.PID())
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			switch to, _ := os.Readlink(filepath.Join(dir, e.Name())); { // one may be gone
			case strings.HasPrefix(to, "socket:"):
				u.sockets++
			case strings.HasPrefix(to, "/"):
				u.files++
			}
		}
	}
	return u
}
