// Package loss reports to guests that their image has lost writes which a gateway or soft master had acknowledged.
//
// Only an error reaches the guest, because a client whose connection is closed just reconnects and continues. So a loss
// is stored, and every session of the image fails with EIO, even after a restart. New sessions work again when
//
//   - no session remains, and one that got an error has disconnected cleanly, or
//   - an operator has cleared the image, which the directory's journal records.
package loss

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/hints"
)

// Image identifies an image. A name would not, because it can pass to another image.
type Image struct {
	History string         `json:"history,omitempty"` // empty if the tracker is for one directory
	ID      events.ImageID `json:"image"`
}

// record is a loss as it is stored.
type record struct {
	Image
	At     events.Position `json:"at"` // an operator's clear after this position ends the loss
	Reason string          `json:"reason"`
}

// group is the NBD sessions of an image that have begun since the image's last loss ended. After a loss, all sessions
// of the group fail, and they never work again.
type group struct {
	loss     atomic.Pointer[record]
	sessions int
	reported bool
}

// Tracker stores the losses that are yet to be reported to guests. Its methods may be called concurrently.
type Tracker struct {
	fs      vfs.FS
	file    string
	log     *slog.Logger
	changed wait.Signal // notified when a loss begins or ends

	mu      sync.Mutex
	groups  map[Image]*group
	unsaved bool
}

// Open loads the tracker of a folder. Its file exists only while there are losses.
func Open(fsys vfs.FS, folder string, log *slog.Logger) (*Tracker, error) {
	t := &Tracker{fs: fsys, file: filepath.Join(folder, "losses.json"), log: log, groups: map[Image]*group{}}
	var all []record
	text, err := vfs.ReadWhole(fsys, t.file)
	switch {
	case errors.Is(err, fs.ErrNotExist): // there are no losses
	case err != nil:
		return nil, err
	case json.Unmarshal(text, &all) != nil:
		return nil, fault.New(fault.Corrupt,
			"%s is damaged, and named images that have lost writes: shut this host's guests down, then remove the file", t.file)
	}
	for _, r := range all {
		t.groupOf(r.Image).loss.Store(&r)
	}
	return t, nil
}

// groupOf returns an image's group, which it creates if there is none.
func (t *Tracker) groupOf(image Image) *group {
	if t.groups[image] == nil {
		t.groups[image] = &group{}
	}
	return t.groups[image]
}

// Record stores that an image has lost acknowledged writes, and makes the image's sessions fail. at is the journal's
// position at the time of the loss. An error means that the loss could not be written to disk; the sessions fail even
// then.
func (t *Tracker) Record(image Image, at events.Position, reason string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	loss := &record{Image: image, At: at, Reason: reason}
	if t.groupOf(image).loss.CompareAndSwap(nil, loss) { // an earlier loss stays
		t.log.Error("an image returns errors until a loss has been reported to its guest", "image_id", image.ID, "reason", reason)
		t.unsaved = true
	}
	return t.save()
}

// join registers a new session of an image, and returns the group of sessions that a loss would fail together. cleared
// is the journal position at which an operator last cleared the image's error, or zero. If the image has a loss from
// before that position, the loss ends, and the session begins a new group.
func (t *Tracker) join(image Image, cleared events.Position) *group {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.groupOf(image).loss.Load(); r != nil && cleared > r.At {
		delete(t.groups, image)
		t.unsaved = true
	}
	t.trySave()
	g := t.groupOf(image)
	g.sessions++
	return g
}

// leave unregisters a session from g, the sessions of an image that fail together when the image loses writes. gotError
// says that the session has returned the loss to its client as an error. broken says that its connection ended
// uncleanly.
//
// The loss counts as reported once a client has got the error and has disconnected cleanly. A reported loss ends when
// the last session leaves, so that new sessions work again.
func (t *Tracker) leave(image Image, g *group, gotError, broken bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	g.sessions--
	switch {
	case gotError && !broken:
		g.reported = true
	case broken && !gotError: // its client has not seen the error, and may reconnect
		g.reported = false
	}

	lost := g.loss.Load() != nil
	// If an operator has cleared the loss, the image may have a new group by now, which must stay.
	wasLast := g.sessions == 0 && t.groups[image] == g
	if wasLast && (g.reported || !lost) {
		delete(t.groups, image)
		t.unsaved = t.unsaved || lost
	}
	t.trySave()
}

// Check returns the error that a new session would get because the image has lost writes, or nil. cleared is the
// journal position at which an operator last cleared that error, and name is the image's name for the message. The call
// does not count as reporting the loss to the guest.
func (t *Tracker) Check(image Image, cleared events.Position, name string) error {
	g := t.join(image, cleared)
	defer t.leave(image, g, false, false) // as a session that has got no error, and has ended cleanly
	if r := g.loss.Load(); r != nil {
		return r.err(name)
	}
	return nil
}

// Reported records that the guest has been told of an image's lost writes, so that the loss can end. It is for a device
// that has returned errors without a session of this tracker.
func (t *Tracker) Reported(image Image) {
	g := t.join(image, 0)
	t.leave(image, g, g.loss.Load() != nil, false)
}

func (t *Tracker) trySave() {
	if err := t.save(); err != nil {
		t.log.Error("the stored losses are out of date", "error", err)
	}
}

// save durably writes the losses if they have changed, or removes the file if there are none. mu is held.
func (t *Tracker) save() (err error) {
	if !t.unsaved {
		return nil
	}
	t.changed.Notify()
	var all []*record
	for _, g := range t.groups {
		if r := g.loss.Load(); r != nil {
			all = append(all, r)
		}
	}
	if len(all) == 0 {
		err = errors.Join(t.fs.RemoveAll(t.file), t.fs.SyncDir(filepath.Dir(t.file)))
	} else {
		text, _ := json.Marshal(all) // plain data always encode
		err = vfs.WriteWhole(t.fs, t.file, text)
	}
	t.unsaved = err != nil
	if err != nil {
		return fmt.Errorf("store losses: %w", err)
	}
	return nil
}

// session is a device that fails once its image has a loss.
type session struct {
	nbd.Device
	tracker          *Tracker
	image            Image
	group            *group
	gotError, broken atomic.Bool
}

// Guard wraps the device of an NBD session, so that its requests fail once the image has lost acknowledged writes.
// cleared is the journal position at which an operator last cleared the image's error, or zero.
func (t *Tracker) Guard(device nbd.Device, image Image, cleared events.Position) nbd.Device {
	return &session{Device: device, tracker: t, image: image, group: t.join(image, cleared)}
}

// result returns the error that the client gets for a request that ended with err. If the image has lost writes, the
// result describes that loss instead of err. Unless the connection is broken, the session then remembers that its
// client was told.
func (s *session) result(err error) error {
	r := s.group.loss.Load()
	if r == nil {
		return err
	}
	if !s.broken.Load() {
		s.gotError.Store(true)
	}
	return r.err(s.Info().Name)
}

func (r *record) err(name string) error {
	return fault.New(fault.VersionMismatch, "image %s is in error: %s; shut its guest down, or run `%s`, and open it again",
		name, r.Reason, hints.Command("client", "clear", name))
}

// start calls begin to issue a request, whose result goes to done. If the image has lost writes, the request fails
// without being issued. A loss that is recorded while the request is in flight fails the request too.
func (s *session) start(done func(error), begin func(done func(error))) {
	if err := s.result(nil); err != nil {
		done(err)
		return
	}
	begin(func(err error) { done(s.result(err)) })
}

// Write implements [nbd.Device].
func (s *session) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Write(ctx, p, off, fua, done) })
}

// Zero implements [nbd.Device].
func (s *session) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Zero(ctx, z, done) })
}

// Flush implements [nbd.Device].
func (s *session) Flush(ctx context.Context, done func(error)) {
	s.start(done, func(done func(error)) { s.Device.Flush(ctx, done) })
}

// ReadAt implements [nbd.Device].
func (s *session) ReadAt(ctx context.Context, p []byte, off uint64) error {
	if err := s.result(nil); err != nil {
		return err
	}
	return s.result(s.Device.ReadAt(ctx, p, off))
}

// AsyncReads implements [nbd.AsyncReader].
func (s *session) AsyncReads(ctx context.Context) nbd.StartRead {
	read := nbd.AsyncReads(ctx, s.Device)
	if read == nil {
		return nil
	}
	return func(p []byte, off uint64, done func(error)) {
		s.start(done, func(done func(error)) { read(p, off, done) })
	}
}

// Extents implements [nbd.Device].
func (s *session) Extents(ctx context.Context, off, length uint64) ([]nbd.Extent, error) {
	extents, err := s.Device.Extents(ctx, off, length)
	return extents, s.result(err)
}

// Abandon implements [nbd.Abandoner].
func (s *session) Abandon() {
	s.broken.Store(true)
	if a, ok := s.Device.(nbd.Abandoner); ok {
		a.Abandon()
	}
}

// Close implements [nbd.Device].
func (s *session) Close(ctx context.Context) error {
	s.tracker.leave(s.image, s.group, s.gotError.Load(), s.broken.Load()) // first: the client may open the image again at once
	return s.Device.Close(ctx)
}
