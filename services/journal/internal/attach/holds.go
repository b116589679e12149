package attach

import (
	"cmp"
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// handle is a connected client's hold together with its open device. It is immutable.
type handle struct {
	clienttable.Hold
	image    *store.Image
	device   nbd.Device
	close    func()
	activity *activity
}

func (cc *clientConn) handle(s clienttable.Subject) *handle {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	return cc.handles[s]
}

// describe returns an image or a snapshot as a client sees it.
func (cc *clientConn) describe(s clienttable.Subject) (clientproto.Description, error) {
	image, name, err := ops.FindSubject(cc.server.cfg.Copy, s)
	if err != nil {
		return clientproto.Description{}, err
	}
	blocked := cc.server.cfg.BlockedByJob(s.Image)
	d := clientproto.Description{
		Subject: s, Name: name.Image, Size: image.Size(), ObjectSize: image.ObjectSize(), Version: image.Version(),
		ReadOnly: image.ReadOnly() || image.Quarantine() != nil || blocked,
	}
	if snapshot, ok := image.Snapshot(name.Snapshot); ok {
		d.Size = snapshot.Size()
		d.ReadOnly = true
	}
	return d, nil
}

// open opens the image or snapshot of a client's hold as a block device, in the same way as for an NBD client. It
// refuses to open a snapshot for writing, and to open a local image at all.
func (cc *clientConn) open(ctx context.Context, hold clienttable.Hold) (*handle, error) {
	cfg := &cc.server.cfg
	image, name, err := ops.FindSubject(cc.server.cfg.Copy, hold.Subject)
	switch {
	case err != nil:
		return nil, err
	case hold.Snapshot != 0 && hold.Mode > events.Reading:
		return nil, fault.New(fault.ReadOnly, "%s is a snapshot", name)
	case hold.Snapshot != 0:
		device, err := cfg.OpenSnapshot(ctx, image, name)
		closeDevice := func() { _ = device.Close(ctx) } // a snapshot has nothing to sync
		return &handle{Hold: hold, image: image, device: device, close: closeDevice, activity: &activity{}}, err
	case image.Local():
		return nil, fault.New(fault.Denied, "image %s has the feature %s: it is served only by the NBD server of its node",
			name, events.FeatureLocal)
	}
	if err := image.CheckContent(); err != nil {
		return nil, fault.New(fault.Denied, "%w", err)
	}
	device, release, err := cfg.OpenImage(ctx, cc.name, image, name.String(), hold.Mode == events.Reading)
	if err != nil {
		return nil, err
	}
	return &handle{Hold: hold, image: image, device: device, close: release, activity: cc.server.rights.activityOf(image.ID())}, nil
}

// openHolds opens a handle for each hold that the client table lists for this client. A hold that cannot be opened ends
// when the client's recovery concludes.
func (cc *clientConn) openHolds(ctx context.Context) {
	for _, hold := range cc.server.table.Get(cc.id).Holds {
		h, err := cc.open(ctx, hold)
		if err != nil {
			cc.server.cfg.Dir.Log.Warn("an image that a client holds cannot be opened", "client", cc.id.String(), "error", err)
			continue
		}
		cc.handles[hold.Subject] = h
	}
}

// refreshHandles brings the connection's handles, its open images and snapshots, in line with the client's holds in the
// client table. It first adds the handles in opened, which the caller has just opened. It then updates each handle from
// its hold, or closes the handle if the hold has ended. The caller holds the operation lock.
func (cc *clientConn) refreshHandles(opened ...*handle) {
	var holds []clienttable.Hold
	if c := cc.server.table.Get(cc.id); c != nil {
		holds = c.Holds
	}
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for _, h := range opened {
		if cc.handles == nil { // the connection ended while the request was running
			h.close()
			continue
		}
		if before := cc.handles[h.Subject]; before != nil {
			before.close()
		}
		cc.handles[h.Subject] = h
	}

	for subject, h := range cc.handles {
		i := slices.IndexFunc(holds, func(hold clienttable.Hold) bool { return hold.Subject == subject })
		if i >= 0 {
			updated := *h // handles are immutable
			updated.Hold = holds[i]
			cc.handles[subject] = &updated
		} else {
			h.close()
			delete(cc.handles, subject)
		}
	}
}

func (cc *clientConn) closeHandles() {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for _, h := range cc.handles {
		h.close()
	}
	cc.handles = nil
}

// changeHold executes a client's request to open or close an image or snapshot, or to get the right to write an image.
// It journals the new state of the hold in an entry that changes no data. e.Version is non-zero if the client is
// replaying a request that the journal has lost. The caller holds the operation lock.
func (cc *clientConn) changeHold(ctx context.Context, e events.Entry) (err error) {
	srv := cc.server
	n := events.Notice{
		What:     events.ImageHeld,
		Client:   cc.id,
		Image:    e.Notice.Image,
		Snapshot: e.Notice.Snapshot,
		Mode:     min(e.Notice.Mode, events.Caching),
	}
	subject := clienttable.Subject{Image: n.Image, Snapshot: n.Snapshot}
	if e.Version != 0 && n.Mode != events.Unheld {
		if err := cc.checkHoldReplay(ctx, &n, e); err != nil {
			return err
		}
	}

	var opened []*handle
	var base []events.Position
	takesCharge := false // the client becomes the image's writer
	switch held := cc.handle(subject); {
	case n.Mode == events.Unheld: // close
		// Abandoned means that the gateway's NBD client has vanished without closing the image. The image then counts as
		// unclosed, unless it was handed over and another writer has taken charge of it.
		if held != nil && e.Notice.Text == clientproto.Abandoned && !srv.hasSuccessor(held.Hold) {
			srv.cfg.Unclosed.Add(n.Image)
		}
	case n.Mode < events.Writing: // open
		h, err := cc.open(ctx, clienttable.Hold{Subject: subject, Mode: n.Mode})
		if err != nil {
			return err
		}
		opened = append(opened, h)
	case held == nil || held.Mode < events.Reserving:
		return errNoRight
	default: // grant the right to write
		// An unshared image has one writer, and evicting the previous one ends its whole hold. On a shared image
		// only a lease conflicts, and its client keeps the right to write.
		conflictMin, downgradeTo := events.Writing, events.Unheld
		if held.image.Shared() {
			conflictMin = events.Caching
			downgradeTo = events.Writing
		}
		if err := cc.endOlderHolds(n.Image, e.Version, conflictMin, downgradeTo); err != nil {
			return err
		}
		defer srv.rights.endGrant()
		if n.Mode, err = srv.rights.beginGrant(held.image, cc.id, n.Mode); err != nil {
			return err
		}
		if base, err = srv.baseVersion(ctx, held.image, e); err != nil {
			return err
		}
		takesCharge = held.Mode < events.Writing
	}

	logged := events.Entry{Version: e.Version, Event: events.Flushed{}, Request: e.Request, Notice: &n}
	if image, ok := srv.cfg.Store.Image(n.Image); ok {
		logged.Before = append([]events.Position{image.Version()}, base...)
	}
	err = srv.logEntry(logged)
	if n.Mode == events.Unheld && fault.CodeOf(err) == fault.NoSpace {
		go cc.closeWhenSpace() // the client does not retry
	}
	if takesCharge && err == nil {
		srv.cfg.Unclosed.Remove(n.Image)
		srv.cfg.Bindings.Overtake(host.LossImage(srv.cfg.Store, n.Image))
	}
	cc.refreshHandles(opened...)
	return err
}

// baseVersion returns the version of an image's content at the moment when a client gets the right to write. The
// version is journaled with the request e, so that a replay can check it. The result is a list of one element, or nil
// for a shared image. baseVersion fails if the client expects other content: in a replay, or because another writer has
// changed the image since this client handed it over. The caller holds the operation lock.
func (srv *Server) baseVersion(ctx context.Context, image *store.Image, e events.Entry) ([]events.Position, error) {
	if image.Shared() {
		return nil, nil
	}
	if err := srv.cfg.Writer.Drain(ctx); err != nil {
		return nil, err
	}
	content := image.ContentVersion()
	// A replayed request has the image's version and then its content version in Before, as changeHold has logged them.
	// A new request has the position at which the client handed the image over, if it did.
	switch replayed := e.Version != 0; {
	case replayed && len(e.Before) > 1 && content != e.Before[1]:
		return nil, fault.New(fault.VersionMismatch, "its writes build on version %v of the content of image %s, which is at %v here",
			e.Before[1], image.Name(), content)
	case !replayed && len(e.Before) > 0 && content > e.Before[0]:
		return nil, errHandedOver
	}
	return []events.Position{content}, nil
}

// endOlderHolds removes the holds that would wrongly block the replay of a lost request. version is the request's
// original position. Each hold on the image that is older than version, and whose mode is at least conflictMin, is set
// to the mode downgradeTo.
//
// The request succeeded originally, so those holds had been ended or downgraded by then. But if the owner had done that
// on its own, the journal has lost that entry, and no client has a request to replay for it. Once the recovery has
// ended, the holds are left alone, because their clients may have used them since. The caller holds the operation lock.
func (cc *clientConn) endOlderHolds(image events.ImageID, version events.Position, conflictMin, downgradeTo events.HoldMode) error {
	srv := cc.server
	if !srv.window.isOpen.Load() {
		return nil
	}
	conflicts := func(h clienttable.Hold) bool { return h.Image == image && h.Mode >= conflictMin && h.Since < version }
	for _, h := range srv.table.Holds(conflicts) {
		if h.Client == cc.id && conflictMin >= events.Writing { // a client's own right does not conflict with its new one
			continue
		}
		downgrade := events.Notice{What: events.ImageHeld, Client: h.Client, Image: image, Snapshot: h.Snapshot, Mode: downgradeTo}
		if err := srv.logNotices(downgrade); err != nil {
			return err
		}
		if other := srv.connOf(h.Client); other != nil {
			other.refreshHandles()
		}
	}
	return nil
}

// checkHoldReplay checks a request to open an image or to get the right to write it, which a client replays after the
// journal has lost it. e.Version is the request's original position, and n is the hold to journal. The replay is
// refused if the image's ID may belong to another image by now. The right to write is also refused if the image has
// been written since. On a shared image, such a write only costs the client its lease, and n.Mode is lowered to
// Writing.
//
// An operation on the image that is lost for good is no reason to refuse, unless the lost operation created the image.
func (cc *clientConn) checkHoldReplay(ctx context.Context, n *events.Notice, e events.Entry) error {
	srv := cc.server
	image, name, err := ops.FindSubject(cc.server.cfg.Copy, clienttable.Subject{Image: n.Image})
	if err = cmp.Or(err, srv.cfg.Writer.Drain(ctx)); err != nil {
		return err
	}
	overtaken := n.Mode >= events.Writing && image.HasLater(e.Version)
	if overtaken && image.Shared() {
		n.Mode = events.Writing
		overtaken = false
	}
	unchanged := len(e.Before) > 0 && e.Before[0] == image.Version()
	// If the image's version precedes the request and is in this history, the image existed before the journal lost its
	// end. Its ID therefore still means the same image.
	sameImage := unchanged || (image.Version() < e.Version && srv.history().has(image.Version()))
	if !sameImage || overtaken {
		return fault.New(fault.VersionMismatch, "image %s is not what it was at %v", name.Image, e.Version)
	}
	return nil
}
