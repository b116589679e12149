package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// TestCrowdNumbers measures what so many directories cost of which none is written: the part of a processor at a
// site that mirrors none, at a primary's and a replica's, and connections between those. Then how soon one write is there.
// It runs only when TIDEMARK_NUMBERS says how many directories:
//
//	TIDEMARK_NUMBERS=1000 go test -run TestCrowdNumbers -timeout 2h -v ./e2e
func TestCrowdNumbers(t *testing.T) {
	directories := numbersRounds(t)
	sites := [3]crowded{startCrowded(t, "east", directories), startCrowded(t, "west", directories), startCrowded(t, "unmirrored", directories)}
	east, west := sites[0].site, sites[1].site
	peers(t, "vms", east, west)
	name := func(i int) events.DirectoryName {
		return events.DirectoryName{Pool: "vms", Path: fmt.Sprintf("/d%05d", i)}
	}
	create := func(nc *nats.Conn, i int) error {
		return api.DirectoryCreate.Do(t.Context(), api.ToSite(nc), name(i))
	}
	sites[2].must("pool", "create", "vms")
	atAll(t, sites[2].site, directories, create)
	began := time.Now()
	atAll(t, east, directories, create)
	east.createImage("vms/d00000/disk", "1MiB")
	t.Logf("%d directories were made in %s", directories, seconds(began))
	began = time.Now()
	atAll(t, west, directories, func(nc *nats.Conn, i int) error {
		return api.MirrorAdd.Do(t.Context(), api.ToSite(nc), api.Track{DirectoryName: name(i)})
	})
	awaitAllLevel(t, west)
	t.Logf("they were followed in %s", seconds(began))
	// In the first span NATS still tidies up. The second has a collection, and each of NATS's timers of a stream.
	for _, idle := range []time.Duration{150 * time.Second, time.Hour} {
		before := [3]usage{sites[0].usage(t), sites[1].usage(t), sites[2].usage(t)}
		<-time.After(idle)
		for i, s := range sites {
			now := s.usage(t)
			t.Logf("%s: %.2f %% of a processor, %d sockets, %d files, %d MiB in %d processes", s.name,
				100*(now.processor-before[i].processor).Seconds()/idle.Seconds(), now.sockets, now.files, now.kiB>>10, len(s.processes))
		}
	}
	if len(sites[0].processes) > 1 {
		east.socket = strings.TrimSuffix(east.socket, "n1") + query[struct {
			Node string `json:"node"`
		}](east, "dir", "info", "vms/d00000").Node
	}
	began = time.Now()
	east.put("vms/d00000/disk", 0, fresh(t, 4<<10))
	awaitLevel(t, east, west, "vms/d00000")
	t.Logf("a write was there after %s", seconds(began))

	for _, p := range sites[0].processes {
		p.pause()
	}
	await(t, waitTimeout, "west notices", func() error { return unless(!allLevel(west), "it does not") })
	for _, p := range sites[0].processes {
		p.resume()
	}
	began = time.Now()
	awaitAllLevel(t, west)
	t.Logf("after an interruption all were followed again within %s", seconds(began))
}

func awaitAllLevel(t *testing.T, s *site) {
	t.Helper()
	await(t, time.Hour, "all are followed", func() error { return unless(allLevel(s), "not yet") })
}

func allLevel(s *site) bool {
	all, err := try[[]mirrorState](s, "mirror", "status")
	return err == nil && !slices.ContainsFunc(all, func(m mirrorState) bool { return m.State != "replaying" || m.Entries > 0 || m.Unheard > 0 })
}

// atAll calls f for each number up to n, several at a time.
func atAll(t *testing.T, s *site, n int, f func(nc *nats.Conn, i int) error) {
	t.Helper()
	nc, err := nats.Connect(s.url())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var group errgroup.Group
	group.SetLimit(16)
	for i := range n {
		group.Go(func() error { return f(nc, i) })
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
}

// crowded is a site with so many directories that one process may not open enough files for them.
type crowded struct {
	*site
	processes []*process
}

// startCrowded starts a site for many directories: as one process, or as two nodes with a NATS server
// beside them.
func startCrowded(t *testing.T, name string, directories int) crowded {
	t.Helper()
	const one = 3000
	if directories <= one {
		s := startSite(t, name)
		return crowded{s, []*process{s.process}}
	}
	program, err := natsServer()
	if err != nil {
		t.Fatal(err)
	}
	s := newSite(t, name)
	config := filepath.Join(s.dir, "nats.conf")
	text := fmt.Sprintf("listen: %s\njetstream { store_dir: %q, max_file_store: 10TB }\n", s.nats, filepath.Join(s.dir, "nats"))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	all := []*process{startProcess(t, name+"/nats", filepath.Join(s.dir, "nats.log"), program, "-c", config)}
	await(t, waitTimeout, "NATS answers", func() error {
		nc, err := nats.Connect(s.url())
		if err == nil {
			nc.Close()
		}
		return err
	})
	for _, node := range []string{"n1", "n2"} {
		flags := []string{"--node", node, "--nats-url", s.url(), "--durability", "relaxed", "--journal-max-bytes", "64MiB", "--nbd", "unix:" + s.socket + node, "--http", ""}
		p := s.serveAt(filepath.Join(s.dir, node), node, flags...)
		p.awaitReady(t)
		all = append(all, p)
	}
	s.socket += "n1"
	s.process = all[1]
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
		u.processor += processorTime(t, p.pid())
		now, _ := residentKiB(t, p)
		u.kiB += now
		dir := fmt.Sprintf("/proc/%d/fd", p.pid())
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
