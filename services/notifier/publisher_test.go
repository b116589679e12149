package notifier_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// derived returns the notes that name a cause, in short and sorted: streams are read side
// by side.
func (f *fixture) derived() []string {
	var all []string
	for _, fact := range f.facts(events.StreamLifecycle) {
		if event, ok := fact.(*events.LifecycleNoted); ok && event.Cause != nil {
			all = append(all, fmt.Sprintf("%s %s%s", event.What, event.Path, event.With))
		}
	}
	slices.Sort(all)
	return all
}

func (f *fixture) awaitDerived(want ...string) {
	f.t.Helper()
	slices.Sort(want)
	var got []string
	sitetest.Eventually(f.t, "derived "+strings.Join(want, ", "), func() bool {
		got = f.derived()
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		f.t.Errorf("derived %q, want %q", got, want)
	}
}

func created(i int) events.Fact {
	return &events.DirectoryCreated{Directory: events.DirectoryID(fmt.Sprintf("%016x", i)), Pool: "vms", Path: fmt.Sprintf("/%d", i)}
}

// The next notifier publishes the events from while none ran. No event is published twice: not after a restart, not if
// the publisher died before saving its progress, not after LIFECYCLE has dropped its events, and not with two
// publishers.
func TestEventPublisher(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, shortSilence)
	f := newFixture(t)
	f.publish(events.StreamDirectories, created(1), created(2))
	// The state left by a publisher that died after its first event.
	f.publish(events.StreamLifecycle, &events.LifecycleNoted{
		Directory: "0000000000000001", Pool: "vms", Path: "/1", What: events.Created,
		Cause: &events.Cause{Stream: events.StreamDirectories, Sequence: 1},
	})
	_, stop := f.start()
	f.awaitDerived("created /1", "created /2")
	f.publish(events.StreamInstances, &events.InstanceAdded{Node: "m", Service: "journal", Incarnation: "i"})
	f.awaitDerived("created /1", "created /2", "instance_joined journal")
	stop()

	f.start()
	f.start()
	want := []string{"created /1", "created /2", "instance_joined journal"}
	var more []events.Fact
	for i := 3; i < 40; i++ {
		more = append(more, created(i))
		want = append(want, fmt.Sprintf("created /%d", i))
	}
	f.publish(events.StreamDirectories, more...)
	// The silence of m is noticed by both.
	f.awaitDerived(append(want, "instance_lost journal")...)
}

// LIFECYCLE drops its oldest events, and with them their causes. Old events must not be published again because of
// that.
func TestEventPublisherAfterDroppedEvents(t *testing.T) {
	f := newFixture(t)
	_, stop := f.start()
	f.publish(events.StreamDirectories, created(1), created(2))
	f.awaitDerived("created /1", "created /2")
	stop()
	f.dropNotes()
	f.start()
	f.publish(events.StreamDirectories, created(3))
	f.awaitDerived("created /1", "created /2", "created /3")
}

// A note that is stored, and not yet synced when the notifier is told to end, is not news again either.
func TestEventPublisherStoppedDuringAnAppend(t *testing.T) {
	f := newFixture(t)
	released := make(chan struct{})
	f.syncer, f.stopping = heldNotes{released: released}, sync.OnceFunc(func() { close(released) })
	_, stop := f.start()
	f.publish(events.StreamDirectories, created(1))
	f.awaitDerived("created /1")
	stop()
	f.dropNotes()
	f.start()
	f.publish(events.StreamDirectories, created(2))
	f.awaitDerived("created /1", "created /2")
}

// heldNotes syncs LIFECYCLE only once it is released.
type heldNotes struct {
	bus.Unsynced
	released <-chan struct{}
}

func (h heldNotes) Sync(ctx context.Context, stream string) error {
	if stream == events.StreamLifecycle {
		<-h.released
	}
	return ctx.Err()
}

// dropNotes empties LIFECYCLE.
func (f *fixture) dropNotes() {
	t := f.t
	t.Helper()
	log, err := f.bus.ExistingLog(context.Background(), events.StreamLifecycle)
	if err != nil {
		t.Fatal(err)
	}
	state, err := log.State(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if err := log.Trim(context.Background(), state.Last+1); err != nil {
		t.Fatal(err)
	}
}

// A stream that has no events for a long time must not make every start read all later ones.
func TestEventPublisherStartsNearTheEnd(t *testing.T) {
	f := newFixture(t)
	_, stop := f.start()
	f.publish(events.StreamDirectories, created(1))
	f.awaitDerived("created /1")
	others := slices.Repeat([]events.Fact{&events.LifecycleNoted{What: events.Opened}}, 1100)
	f.publish(events.StreamLifecycle, others...)
	f.publish(events.StreamInstances, &events.InstanceAdded{Node: "m", Service: "journal", Incarnation: "i"})
	f.awaitDerived("created /1", "instance_joined journal")
	stop()
	recent := 0
	err := f.bus.Newest(t.Context(), events.StreamDeliveries, events.DerivedSubject, func(fact events.Fact) {
		if fact.(*events.TurnDerived).Note > uint64(len(others)) {
			recent++
		}
	})
	if err != nil || recent != 3 {
		t.Errorf("%d streams have a recent progress: %v", recent, err)
	}
	f.start()
	f.publish(events.StreamDirectories, created(2))
	f.awaitDerived("created /1", "created /2", "instance_joined journal")
}
