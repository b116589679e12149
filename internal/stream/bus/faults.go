package bus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// streamsPerCheck bounds the requests of one call of [Bus.CheckStreams].
const streamsPerCheck = 32

// faults has the results of the last checks of servers and streams. An operator can change both at any time.
type faults struct {
	mu      sync.Mutex
	servers []api.NATSFault
	streams map[string]api.NATSFault
	logs    map[string]events.Stream // opened for writing, and not yet found deleted
	due     []events.Stream          // not checked yet in this turn
}

// Faults returns the problems that the latest checks have found in the settings of the NATS servers and of their
// streams.
func (b *Bus) Faults() []api.NATSFault {
	f := &b.faults
	f.mu.Lock()
	defer f.mu.Unlock()
	all := slices.Clone(f.servers)
	for _, name := range slices.Sorted(maps.Keys(f.streams)) {
		all = append(all, f.streams[name])
	}
	return all
}

// SetServerFaults records the problems that the caller has found in the settings of the NATS servers. The bus cannot
// check those settings itself, because a client connection does not show them.
func (b *Bus) SetServerFaults(found []api.NATSFault) {
	b.faults.mu.Lock()
	defer b.faults.mu.Unlock()
	b.faults.servers = found
}

// CheckStreams checks the next few streams for settings that could lose messages, and records the results for
// [Bus.Faults]. Successive calls cycle through the site's control streams and the journals that this bus has opened for
// writing. A stream that does not answer within timeout keeps its previous result.
func (b *Bus) CheckStreams(ctx context.Context, timeout time.Duration) {
	for _, s := range b.faults.nextStreams() {
		within, cancel := context.WithTimeout(ctx, timeout)
		stream, err := b.js.Stream(within, s.Name)
		cancel()
		if err == nil {
			b.faults.record(s.Name, unsafeSettings(stream.CachedInfo().Config, s, b.Replicas()))
		} else if errors.Is(err, jetstream.ErrStreamNotFound) {
			b.faults.forget(s.Name)
		}
	}
}

// unsafeSettings returns a phrase for each setting with which a stream can lose messages that it has acknowledged. have
// is the stream's actual configuration, want is Tidemark's definition of the stream, and replicas is the number of
// replicas that it should have.
func unsafeSettings(have jetstream.StreamConfig, want events.Stream, replicas int) (found []string) {
	note := func(unsafe bool, format string, args ...any) {
		if unsafe {
			found = append(found, fmt.Sprintf(format, args...))
		}
	}
	haveReplicas := max(have.Replicas, 1)
	note(haveReplicas < replicas, "it has %d of the %d replicas that durability quorum promises", haveReplicas, replicas)
	if want.Rolling { // a rolling stream only informs, and drops messages anyway
		return found
	}
	note(have.Storage != jetstream.FileStorage, "its storage is memory")
	note(have.PersistMode == jetstream.AsyncPersistMode, "its persist_mode is async")
	note(have.Retention != jetstream.LimitsPolicy, "its retention is not limits")
	note(have.Discard != jetstream.DiscardNew, "its discard policy is old")
	note(have.MaxAge > 0, "it has a max_age of %s", have.MaxAge)
	note(have.MaxMsgsPerSubject > 0 && !want.LastPerSubject, "it has a max_msgs_per_subject of %d", have.MaxMsgsPerSubject)
	return found
}

// watch adds a log to the streams that are checked.
func (f *faults) watch(s events.Stream) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.logs == nil {
		f.logs = map[string]events.Stream{}
	}
	f.logs[s.Name] = s
}

// forget drops a stream that was deleted.
func (f *faults) forget(stream string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.logs, stream)
	delete(f.streams, stream)
}

// nextStreams takes the next few streams that are due for a check. Once all have been taken, all are due again.
func (f *faults) nextStreams() (next []events.Stream) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.due) == 0 {
		f.due = slices.AppendSeq(events.SiteStreams(), maps.Values(f.logs))
	}
	n := min(len(f.due), streamsPerCheck)
	next, f.due = f.due[:n], f.due[n:]
	return next
}

// record replaces the result of a stream's last check with the unsafe settings that were found, if any.
func (f *faults) record(stream string, unsafe []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(unsafe) == 0 {
		delete(f.streams, stream)
		return
	}
	if f.streams == nil {
		f.streams = map[string]api.NATSFault{}
	}
	f.streams[stream] = api.NATSFault{Kind: api.StreamUnsafe, Of: stream, Cause: strings.Join(unsafe, ", and ")}
}
