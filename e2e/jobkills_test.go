package e2e_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// killWhen starts a command, kills the site at the first message on a subject that is due, and starts it again.
func (s *site) killWhen(subject string, due func(*nats.Msg) bool, command ...string) {
	s.t.Helper()
	nc := s.jetStream().Conn()
	defer nc.Close()
	sub, err := nc.SubscribeSync(subject)
	if err != nil || nc.Flush() != nil {
		s.t.Fatalf("listen to %s: %v", subject, err)
	}
	asking := s.begin(command...)
	for {
		m, err := sub.NextMsg(waitTimeout)
		if err != nil {
			s.t.Fatalf("%q: %v\n%s", command, err, asking.lastWords())
		}
		if due(m) {
			break
		}
	}
	s.kill()
	asking.kill()
	nc.Close() // or it reconnects, and a request that the site cannot serve yet waits instead of failing
	s.start()
}

// jobStep reports whether a message of the journal is a step of a job, and whether its last: one that begins or ends
// an operation, or the first of a run of writes.
func jobStep(t *testing.T, m *nats.Msg, writing *bool) (step, last bool) {
	t.Helper()
	decoded, err := events.DecodeJournal(m.Data)
	if err != nil {
		t.Fatal(err)
	}
	batch, ok := decoded.(*events.Batch)
	if !ok {
		return false, false
	}
	for _, entry := range batch.Entries {
		_, _, _, writes := events.Range(entry.Event)
		step, *writing = step || !writes || !*writing, writes
		if started, ok := entry.Event.(events.OperationStarted); ok {
			_, last = started.Intent.(events.JobConcluded)
		}
	}
	return step, last
}

// TestKilledAtEachStepOfAJob kills a site as each message of a job is on its way into the journal. The job was never
// begun, or goes on to its end; images, snapshots and layers are what it makes of them, and each event is told once.
func TestKilledAtEachStepOfAJob(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for _, c := range scenes() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, "east")
			for n, last := 1, false; !last; n++ {
				g := c.stage(s, fmt.Sprint("vms/d", n), smallScene)
				command := slices.Clone(g.command)
				if g.ending == events.JobPivoted {
					command = append(command, "--pivot")
				}
				seen, writing := 0, false
				s.killWhen(events.EntriesSubject(s.name, s.directoryID(g.dir)), func(m *nats.Msg) bool {
					var step bool
					if step, last = jobStep(t, m, &writing); step {
						seen++
					}
					return seen == n || last
				}, command...)
				t.Logf("killed at step %d", n)
				s.demandCatalogue(g.dir, g.finish(s))
				awaitJobEvents(g.dir, g.told(), s)
				if g.layers > 0 {
					s.awaitLayers(g.dir, g.layers)
				}
			}
		})
	}
}

// TestKilledAtEachStepOfAClone kills a site at each step of `clone --at`. The clone is there and whole, or was never
// begun; what is written to it afterwards changes neither its source nor the next clone.
func TestKilledAtEachStepOfAClone(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east")
	g := pastScene().stage(s, "vms/prod", smallScene)
	steps := append(stepsOf("journal", "directory_created"), step{"built", api.PastClone.Subject()})
	for _, at := range steps {
		dir := "vms/" + at.name
		command := append(slices.Clone(g.command), dir)
		s.killWhen(at.subject, func(*nats.Msg) bool { return true }, command...)
		s.jobs(g.dir) // the source is open again
		if r := s.run(command...); r.code != 0 && !contains(r.stderr, "exists") {
			t.Fatal(r)
		}
		s.put(dir+"/b", 0, filled(3, 1)) // it is open
		s.demandCatalogue(dir, sceneMoment(g.before))
		s.put(dir+"/a", 0, filled(9, 300_000))
		s.awaitLayers(dir, 3)
	}
	s.demandCatalogue(g.dir, g.before)
}
