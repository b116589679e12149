//go:build medium || long

package jobs_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// killWhen starts a command, kills the site at the first message on a subject that is due, and starts it again.
func killWhen(s *harness.Site, subject string, due func(*nats.Msg) bool, command ...string) {
	s.T.Helper()
	nc := s.JetStream().Conn()
	defer nc.Close()
	sub, err := nc.SubscribeSync(subject)
	if err != nil || nc.Flush() != nil {
		s.T.Fatalf("listen to %s: %v", subject, err)
	}
	asking := s.Begin(command...)
	for {
		m, err := sub.NextMsg(harness.WaitTimeout)
		if err != nil {
			s.T.Fatalf("%q: %v\n%s", command, err, asking.LastWords())
		}
		if due(m) {
			break
		}
	}
	s.Kill()
	asking.Kill()
	nc.Close() // or it reconnects, and a request that the site cannot serve yet waits instead of failing
	s.Start()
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
	tier.Long(t)
	t.Parallel()
	for _, c := range scenes() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartSite(t, "east")
			for n, last := 1, false; !last; n++ {
				g := c.stage(s, fmt.Sprint("vms/d", n), smallScene)
				command := slices.Clone(g.command)
				if g.ending == events.JobPivoted {
					command = append(command, "--pivot")
				}
				seen, writing := 0, false
				killWhen(s, events.EntriesSubject(s.Name, s.DirectoryID(g.dir)), func(m *nats.Msg) bool {
					var step bool
					if step, last = jobStep(t, m, &writing); step {
						seen++
					}
					return seen == n || last
				}, command...)
				t.Logf("killed at step %d", n)
				s.DemandCatalogue(g.dir, g.finish(s))
				harness.AwaitJobEvents(g.dir, g.told(), s)
				if g.layers > 0 {
					s.AwaitLayers(g.dir, g.layers)
				}
			}
		})
	}
}

// TestKilledAtEachStepOfAClone kills a site at each step of `clone --at`. The clone is there and whole, or was never
// begun; what is written to it afterwards changes neither its source nor the next clone.
func TestKilledAtEachStepOfAClone(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	g := pastScene().stage(s, "vms/prod", smallScene)
	steps := append(harness.StepsOf("journal", "directory_created"), harness.Step{Name: "built", Subject: api.PastClone.Subject()})
	for _, at := range steps {
		dir := "vms/" + at.Name
		command := append(slices.Clone(g.command), dir)
		killWhen(s, at.Subject, func(*nats.Msg) bool { return true }, command...)
		s.Jobs(g.dir) // the source is open again
		if r := s.Run(command...); r.Code != 0 && !harness.Contains(r.Stderr, "exists") {
			t.Fatal(r)
		}
		s.Put(dir+"/b", 0, harness.Filled(3, 1)) // it is open
		s.DemandCatalogue(dir, sceneMoment(g.before))
		s.Put(dir+"/a", 0, harness.Filled(9, 300_000))
		s.AwaitLayers(dir, 3)
	}
	s.DemandCatalogue(g.dir, g.before)
}
