package notify

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

const (
	// peerTimeout is how long a silent notifier keeps its turn.
	peerTimeout = 45 * time.Second
	// The pause after a failed attempt doubles between these.
	retryFirst = 15 * time.Second
	retryMax   = 2 * time.Minute
)

// queries are what a sender asks of its site.
type queries interface {
	// records returns the answers of the notifiers that can be reached.
	records(context.Context) []api.NodeReceivers
	// directories returns nil if it fails.
	directories(context.Context) []api.Directory
}

// peer is a notifier that has the same receiver.
type peer struct {
	node    string
	started int64
	heard   time.Duration // in the time of [view.watched]
}

// sender serves one receiver of messages. Only describe may be called beside its other methods.
type sender struct {
	receiver.Receiver
	origin
	login   *login // nil if the URL has none
	of      queries
	log     *slog.Logger
	file    string
	started int64

	record  atomic.Pointer[record]
	saving  atomic.Bool
	saved   *record // what the file has
	unsaved *record // what could not be saved, and has been logged
	view    view
	peers   map[string]peer
	retryAt time.Duration // in the time of [view.watched]
}

// describe returns the receiver's status, for a list of receivers. If withRecord is set, it includes the record of what
// the receiver has been told. Other notifiers read that record, and take it as proof that this notifier is able to
// send.
func (s *sender) describe(withRecord bool) api.Receiver {
	r := s.record.Load()
	described := api.Receiver{ID: s.ID, Name: s.Name, Error: r.Error, Login: s.login.describe()}
	// The record is left out while it is being saved. If the disk hangs, the other notifiers thus stop counting this one,
	// and one of them takes over the sending.
	if withRecord && !s.saving.Load() {
		described.Record, _ = json.Marshal(r) // after an error, the other notifiers keep their own records
	}
	return described
}

// step processes a new assessment of the site for one receiver. It fetches from the other nodes' notifiers their
// records of what the receiver has been told. Only one notifier at a time sends to a receiver. If that is this
// notifier, step updates the record, and sends a message if one is due.
func (s *sender) step(ctx context.Context, a overview.Assessment) {
	defer s.save()
	s.view.observe(a, s.record.Load().Entries)
	s.merge(s.of.records(ctx))
	// Just after its start, this sender may not know all problems or all other notifiers yet, so it sends nothing.
	if s.view.watched < beginMargin {
		// Failures from before the start must not delay the first attempt, because the URL may have been corrected since.
		s.retryAt = 0
		return
	}
	if !s.hasTurn() {
		return
	}
	r, changed := s.record.Load().advance(&s.view)
	if changed {
		s.write(r)
	}
	if r.isDue(a.At) && s.view.watched >= s.retryAt {
		_ = s.deliver(ctx, a) // the record has the error
	}
}

// test sends the test message that a person has asked for. A failure is recorded like that of any other message. If the
// test succeeds after earlier messages have failed, and there is undelivered news, test then sends the summary of the
// site's problems too.
func (s *sender) test(ctx context.Context, a overview.Assessment) api.ReceiverTest {
	defer s.save()
	if s.login != nil {
		// The receiver's server may just have refused this login to another node. Learn of that before the attempt, because
		// the server may ban the site for too many refused logins.
		s.merge(s.of.records(ctx))
	}
	message := s.testMessage()
	message.Test = true
	err := s.Send(ctx, message)
	s.merge(s.of.records(ctx))
	switch r := s.record.Load(); {
	case err != nil:
		s.recordFailure(ctx, err, a.At)
	case r.Failures > 0 && r.hasNews():
		s.view.observe(a, r.Entries)
		err = s.deliver(ctx, a)
	case r.Failures > 0:
		s.write(r.delivered(r.Sent)) // clears the failures; the old time stays, so that a test postpones no reminder
	}
	return resultOf(err)
}

// deliver sends the receiver one message about all present problems of the site, and about those that have ended since
// the last message. It notes the success or failure in the record of what the receiver has been told.
func (s *sender) deliver(ctx context.Context, a overview.Assessment) error {
	// The monitor's survey may lack the list of all directories. With that list, the commands in the message have the
	// same scopes as those that `status` prints.
	if len(a.Survey.Rows) > 0 && a.Survey.Map.Directories == nil {
		a.Survey.Map.Directories = s.of.directories(ctx)
		s.view.find(a)
	}
	s.sites = a.Survey.Map.Peers
	s.hasGuests = len(a.Survey.Map.Site.Drills) > 0 || slices.ContainsFunc(a.Survey.Rows, overview.Row.HasGuest)
	r := s.record.Load().withFindings(&s.view)
	message := s.compose(r, &s.view)
	if err := s.Send(ctx, message); err != nil {
		s.recordFailure(ctx, err, a.At)
		return err
	}
	s.log.Info("sent a message", "title", message.Title)
	s.write(r.withExcuses(&s.view).delivered(a.At))
	return nil
}

// recordFailure counts a failed attempt to send in the receiver's record. That delays the next attempt, and passes it
// to the next notifier if there are several.
func (s *sender) recordFailure(ctx context.Context, err error, at time.Time) {
	if ctx.Err() != nil {
		return // the process stops
	}
	r := *s.record.Load()
	r.Failures++
	r.FailingSince = cmp.Or(r.FailingSince, at)
	r.Error = err.Error()
	if r.Failures == 1 {
		s.log.Warn("messages cannot be delivered; trying again until they can", "error", err)
	}
	s.write(r)
}

// write makes a new version of the record.
func (s *sender) write(r record) {
	r.Version++
	r.Writer = s.node
	s.adopt(r)
}

// adopt makes r the current record of what the receiver has been told. If r has a new count of failed attempts, adopt
// schedules the next attempt, with a delay that grows with that count.
func (s *sender) adopt(r record) {
	old := s.record.Swap(&r)
	if r.Failures == 0 {
		s.retryAt = 0
	} else if r.Failures != old.Failures {
		s.retryAt = s.view.watched + wait.Delay(retryFirst, retryMax, int(r.Failures-1))
	}
}

// merge processes the replies of the site's notifiers, each of which lists its receivers. It notes which notifiers
// serve the same receiver as this sender, and forgets those that have long been silent. If one of them has a newer
// record of what the receiver has been told, merge adopts that record.
func (s *sender) merge(nodes []api.NodeReceivers) {
	for _, n := range nodes {
		for _, other := range n.Receivers {
			s.login.adopt(other.Login)
			var r record
			if other.ID != s.ID || json.Unmarshal(other.Record, &r) != nil {
				continue
			}
			s.peers[n.Node] = peer{node: n.Node, started: n.Started, heard: s.view.watched}
			if r.isNewerThan(*s.record.Load()) {
				s.adopt(r)
			}
		}
	}
	s.peers[s.node] = peer{node: s.node, started: s.started, heard: s.view.watched}
	maps.DeleteFunc(s.peers, func(_ string, p peer) bool { return s.view.watched-p.heard > peerTimeout })
}

// hasTurn reports whether this notifier is the one that sends to the receiver and updates its record now. The notifiers
// that have the receiver are ordered by their start time. The oldest has the turn, and each failed attempt passes the
// turn to the next.
func (s *sender) hasTurn() bool {
	order := slices.SortedFunc(maps.Values(s.peers), func(a, b peer) int {
		return cmp.Or(cmp.Compare(a.started, b.started), cmp.Compare(a.node, b.node))
	})
	turn := s.record.Load().Failures % uint(len(order))
	return order[turn].node == s.node
}

// load initializes the sender, and reads from its file the record of what the receiver has been told. If the file is
// missing or unreadable, the record starts empty.
func (s *sender) load() {
	var r record
	if err := readJSON(s.file, &r); err != nil {
		s.log.Warn("the record of sent messages cannot be read, so one may be repeated", "error", err)
		r = record{}
	}
	s.saved = &r
	s.view.receiver = s.Name
	s.peers = map[string]peer{}
	s.record.Store(&r)
}

// save writes the record to its file if it has changed. It logs a failure once for each version.
func (s *sender) save() {
	r := s.record.Load()
	if r == s.saved {
		return
	}
	s.saving.Store(true)
	defer s.saving.Store(false)
	if err := writeJSON(s.file, r); err == nil {
		s.saved = r
	} else if r != s.unsaved {
		s.unsaved = r
		s.log.Warn("the record of sent messages cannot be saved, so a restart may repeat one", "error", err)
	}
}

// readJSON decodes a JSON file into the value that into points to. If the file does not exist, it leaves the value
// unchanged and returns nil.
func readJSON(file string, into any) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

func writeJSON(file string, value any) error {
	text, err := json.Marshal(value)
	if err := errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o700)); err != nil {
		return err
	}
	return privatefile.Replace(file, string(text))
}
