package journal

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/ops"
)

// catalog returns the read-only view of the directory that answers queries.
func (l *openDirectory) catalog() host.Catalog {
	c := l.Catalog()
	c.Settled, c.Journal, c.Local = l.operations.Settled, l.describeJournal(), l.local.content
	c.CallIn = func(ctx context.Context) (func(), error) {
		return l.clientServer.BeforeOperation(ctx, ops.Operation{Recalls: ops.EveryImage})
	}
	return c
}

// handlers returns the request handlers of a directory that is ready.
func (l *openDirectory) handlers() []rpc.Handler {
	c := l.catalog()
	handlers := c.Handlers()
	handlers = append(handlers, l.imageHandlers(c)...)
	handlers = append(handlers, l.snapshotHandlers(c)...)
	handlers = append(handlers, l.jobHandlers()...)
	handlers = append(handlers, l.clientHandlers()...)
	handlers = append(handlers, l.historyHandlers(c)...)
	handlers = append(handlers, host.RefuseVerify(l.Dir.ID, l.Dir.Name), rpc.On(api.HostSubject(c.ID, api.SessionList), l.listSessions))
	return append(handlers, l.journalHandlers()...)
}

// onChange returns a handler for a function that changes the directory. show builds the reply.
func onChange[Request, Reply any](l *openDirectory, request string, change func(context.Context, Request) error, show func(Request) (Reply, error)) rpc.Handler {
	return rpc.On(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request) (Reply, error) {
		var none Reply
		if err := l.state.confirmed(ctx, change(ctx, r)); err != nil {
			return none, l.res.refuse(err)
		}
		return show(r)
	})
}

// onLong is [onChange] for a long-running change of an image.
func onLong[Request any](l *openDirectory, request string, change func(context.Context, Request, func(rpc.Progress)) error, show func(Request) (api.Image, error)) rpc.Handler {
	return rpc.OnLong(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request, progress func(rpc.Progress)) (api.Image, error) {
		if err := l.state.confirmed(ctx, change(ctx, r, progress)); err != nil {
			return api.Image{}, l.res.refuse(err)
		}
		return show(r)
	})
}

func noReply[Request any](Request) (api.Nothing, error) { return api.Nothing{}, nil }

func (l *openDirectory) imageHandlers(c host.Catalog) []rpc.Handler {
	return []rpc.Handler{
		onChange(l, api.ImageCreate, l.images.Create, func(r api.ImageCreateRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(l, api.ImageResize, l.images.Resize, func(r api.ImageResizeRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(l, api.ImageRemove, l.images.Remove, noReply),
		onChange(l, api.ImageRename, l.images.Rename, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.NewName) }),
		onChange(l, api.ImageLink, l.images.Link, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(l, api.ImageClone, l.images.Clone, func(r api.ImageCloneRequest) (api.Image, error) { return c.Image(r.NewName) }),
		onChange(l, api.ImageFill, l.ranges.Fill, noReply),
		onChange(l, api.ImageCompare, l.ranges.Compare, noReply),
		onChange(l, api.MetadataSet, l.images.SetMetadata, noReply),
		onChange(l, api.MetadataUnset, l.images.UnsetMetadata, noReply),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.ImageRepair),
			func(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) (api.Repaired, error) {
				repaired, err := l.repairImage(ctx, r, progress)
				return repaired, l.res.refuse(err)
			}),
		onLong(l, api.ImageFlatten, l.flatten, func(r api.ImageRequest) (api.Image, error) { return c.Image(r.Image) }),
		onLong(l, api.ImageFeature, l.images.ChangeFeature, func(r api.ImageFeatureRequest) (api.Image, error) { return c.Image(r.Image) }),
	}
}

func (l *openDirectory) snapshotHandlers(c host.Catalog) []rpc.Handler {
	shown := func(ctx context.Context, r api.SnapRequest, change func(context.Context, api.SnapRequest) ([]string, error), name string) (api.Snapshot, error) {
		images, err := change(ctx, r)
		if err = l.state.confirmed(ctx, err); err != nil {
			return api.Snapshot{}, l.res.refuse(err)
		}
		return shownSnapshot(c, images[0], name)
	}
	id := l.Dir.ID
	return []rpc.Handler{
		onChangeWithReply(l, api.SnapCreate, l.snapshots.Create),
		onChange(l, api.SnapRemove, l.snapshots.Remove, noReply),
		onChange(l, api.SnapRollback, l.snapshots.Rollback, noReply),
		onChange(l, api.SnapLimit, l.snapshots.Limit, noReply),
		rpc.On(api.HostSubject(id, api.SnapProtect), func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return shown(ctx, r, l.snapshots.Protect, r.Snapshot)
		}),
		rpc.On(api.HostSubject(id, api.SnapUnprotect), func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return shown(ctx, r, l.snapshots.Unprotect, r.Snapshot)
		}),
		rpc.On(api.HostSubject(id, api.SnapRename), func(ctx context.Context, r api.SnapRenameRequest) (api.Snapshot, error) {
			rename := func(ctx context.Context, from api.SnapRequest) ([]string, error) {
				return l.snapshots.Rename(ctx, from, r.NewName)
			}
			return shown(ctx, api.SnapRequest{Image: r.Image, Snapshot: r.Snapshot}, rename, r.NewName)
		}),
	}
}

// onChangeWithReply is [onChange] for a function that builds its own reply.
func onChangeWithReply[Request, Reply any](l *openDirectory, request string, f func(context.Context, Request) (Reply, error)) rpc.Handler {
	return rpc.On(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request) (Reply, error) {
		reply, err := f(ctx, r)
		return reply, l.res.refuse(l.state.confirmed(ctx, err))
	})
}

func (l *openDirectory) jobHandlers() []rpc.Handler {
	m := l.jobs
	return append(m.API().Handlers(), onChangeWithReply(l, api.ImageCommit, m.Commit), onChangeWithReply(l, api.ImagePull, m.Pull), onChangeWithReply(l, api.PastRestore, m.Restore))
}

func (l *openDirectory) historyHandlers(c host.Catalog) []rpc.Handler {
	o := l.history
	unmark := func(ctx context.Context, r api.MarkRequest) (api.Nothing, error) {
		return api.Nothing{}, o.unmark(ctx, r)
	}
	return append(o.past.Handlers(c), onChangeWithReply(l, api.PastSet, o.set), onChangeWithReply(l, api.MarkSet, o.mark), onChangeWithReply(l, api.MarkRemove, unmark))
}

// shownSnapshot describes one snapshot.
func shownSnapshot(c host.Catalog, image, name string) (api.Snapshot, error) {
	all, err := c.Snapshots(image)
	if err != nil {
		return api.Snapshot{}, err
	}
	for _, s := range all {
		if s.Snapshot == name || s.UUID == name {
			return s, nil
		}
	}
	return api.Snapshot{}, fault.New(fault.NotFound, "image %q has no snapshot %q any more", image, name)
}

// sourceHandlers returns the handlers through which followers copy and follow the directory.
func (l *openDirectory) sourceHandlers(reason events.TagReason) []rpc.Handler {
	source := l.Source(func() bool { return reason != events.TagLost || l.claimed() }) // the whole log has been replayed by now
	source.Heard = l.roster.recordContact
	confirm := rpc.On(api.HostSubject(l.Dir.ID, api.SyncConfirm), l.syncMirror.Confirm)
	return append(append(source.Handlers(), confirm), l.Reports().Handlers()...)
}

// flatten copies into a clone the data that it still reads from its parent, and then detaches it. It runs as a job,
// unless a known copy is too old to read the entries of jobs.
func (l *openDirectory) flatten(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) error {
	if l.Dir.Understood(events.RevisionJobs, "jobs") == nil {
		return l.jobs.Flatten(ctx, r, progress)
	}
	return l.images.FlattenWithoutJob(ctx, r, progress)
}

// importEvents answers [api.JournalImport].
func (l *openDirectory) importEvents(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
	if err := l.clientServer.AwaitRecovery(ctx); err != nil {
		return api.JournalImportReply{}, err
	}
	return l.operations.Import(ctx, r.Entries, ops.ImportConfig{
		Local: l.local, Check: func() error { return l.jobs.CheckNoJob("import") }, Begin: l.state.beginImport,
	})
}

func (d *dirResources) refuse(err error) error { return ops.InDirectory(d.dir.Name, err) }

// clientHandlers returns the handlers of operators' requests about gateways and programs.
func (l *openDirectory) clientHandlers() []rpc.Handler {
	r := l.clientServer
	list := func(context.Context, api.Nothing) ([]api.KnownClient, error) { return r.List(), nil }
	return []rpc.Handler{
		rpc.On(api.HostSubject(l.Dir.ID, api.ClientList), list),
		onChangeWithReply(l, api.ClientEvict, r.Evict), onChangeWithReply(l, api.ClientClear, r.Clear), onChangeWithReply(l, api.ClientSet, r.Configure),
		onChangeWithReply(l, api.ClientHandOver, r.HandOver), onChangeWithReply(l, api.ClientClearImage, r.ClearImage),
	}
}

// confirmed returns the error of a failed operation. After a successful one, it waits for another site to confirm it.
// It runs outside the operation lock, under which writers may be paused, and with a timeout, because a person waits for
// the reply.
func (d *directory) confirmed(ctx context.Context, err error) error {
	d.mu.Lock()
	l := d.opened
	d.mu.Unlock()
	if err != nil || l == nil || !l.syncMirror.Enabled() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, d.deps.Timeouts.SiteAway+time.Second)
	defer cancel()
	if l.syncMirror.Await(ctx) != nil {
		return fault.New(fault.Timeout, "it is done at this site, so do not repeat it, but no other site has confirmed it: %s", l.syncMirror.Explain())
	}
	return nil
}

func (l *openDirectory) journalHandlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalLoss), func(ctx context.Context, _ api.Nothing, _ func(rpc.Progress)) (api.JournalLost, error) {
			state, err := l.Journal.State(ctx)
			return l.res.describeContents(state), l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalReset), func(ctx context.Context, r api.JournalResetRequest, _ func(rpc.Progress)) (api.JournalResetReply, error) {
			reply, err := l.resetJournal(ctx, r)
			return reply, l.res.refuse(err)
		}),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.JournalResetLocal), l.local.reset),
		onChange(l, api.JournalDisconnect, l.disconnectClient, noReply),
		rpc.On(api.HostSubject(l.Dir.ID, api.JournalImport), func(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
			reply, err := l.importEvents(ctx, r)
			return reply, l.res.refuse(l.state.confirmed(ctx, err))
		}),
	}
}

// disconnectClient makes the journal stop waiting for a client.
func (l *openDirectory) disconnectClient(ctx context.Context, r api.JournalClientRequest) error {
	d := l.res
	if r.Client == "" {
		return fault.New(fault.Usage, "say which client of the journal is meant")
	}
	gone, err := d.clients.Disconnect(ctx, d.deps.Bus, d.dir.ID, r.Client)
	for _, f := range gone {
		d.dir.NoteAt(f.Client, events.Disconnected, f.Mark, "by request")
	}
	return err
}

// resetJournal drops the journal's entries and disconnects its clients, which then need a resync. The copy here does
// not change, nor does a journal that contains only its reset. Most of the journal is saved to a file before writers
// have to wait. Only one reset runs at a time, so that the saved journal is in one piece.
func (l *openDirectory) resetJournal(ctx context.Context, r api.JournalResetRequest) (api.JournalResetReply, error) {
	if !l.resetting.TryLock() {
		return api.JournalResetReply{}, fault.New(fault.Busy, "the journal of %s is being reset already", l.Dir.Name)
	}
	defer l.resetting.Unlock()
	if l.justReset() {
		r.Discard = true
	}
	backup, err := l.res.shared.Keep(ctx, l.Dir.Name, l.Dir.ID, l.Journal, r.Discard)
	if err == nil { // wait even if ctx ends: the outcome decides whether the saved journal stays
		err = l.operations.WithLock(context.WithoutCancel(ctx), func(ctx context.Context) error { return l.reset(ctx, backup) })
	}
	if err != nil {
		return api.JournalResetReply{}, errors.Join(err, backup.Abandon(ctx))
	}
	return backup.Reply(), nil
}

// justReset reports whether the journal contains only its reset.
func (l *openDirectory) justReset() bool {
	claim := l.claim.Load()
	return claim.Reason == events.TagReset && l.Tail.Marks().Logged.Position == claim.Mark.Position
}

func (l *openDirectory) reset(ctx context.Context, backup *host.Keeping) error {
	if _, err := l.Tail.Commit(ctx); err != nil { // most of the work, before writers are paused
		return err
	}
	if err := l.writer.Pause(); err != nil {
		return err
	}
	defer l.writer.Resume()
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	if err := backup.CatchUp(ctx); err != nil {
		return err
	}
	if err := l.res.disconnectAll(ctx); err != nil {
		return err
	}
	if !l.justReset() {
		if err := l.writer.ClaimNext(events.TagReset, 0); err != nil {
			return err
		}
	}
	// After this checkpoint, a restart finds the store at the only tag that the trim leaves.
	if err := l.Tail.Drain(ctx); err != nil {
		return err
	}
	if _, err := l.Tail.Commit(ctx); err != nil {
		return err
	}
	err := l.Tail.BetweenTrims(ctx, func(events.Position) error { return l.Journal.Trim(ctx, l.Tail.LastSequence()) })
	if err == nil {
		l.Dir.NoteAt("", events.JournalReset, l.claim.Load().Mark, "")
	}
	return err
}

// repairImage reads an image, and fetches from other sites what cannot be read here.
func (l *openDirectory) repairImage(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) (api.Repaired, error) {
	image, err := ops.FindImage(l.Replica, r.Image)
	if err != nil {
		return api.Repaired{}, err
	}
	if err := l.operations.Settled(ctx); err != nil {
		return api.Repaired{}, err
	}
	if image.Local() && len(image.Snapshots()) == 0 {
		return api.Repaired{}, fault.New(fault.Busy, "image %q is local: no other site has its blocks", r.Image)
	}
	if a := image.Aside(); a != nil {
		return api.Repaired{}, fault.New(fault.Busy, "image %q was set aside, which no repair of blocks helps: %s", r.Image, a.Cause)
	}
	others, closeAll, unreached := l.res.connectPeers(ctx)
	defer closeAll()
	return host.Repair{Replica: l.Replica, Others: others, Unreached: unreached}.Image(ctx, image, progress)
}

// connectPeers connects to the sites that may have copies of the directory. It also returns why any were unreachable.
func (d *dirResources) connectPeers(ctx context.Context) (others []host.Holding, closeAll func(), unreached error) {
	for _, peer := range d.clients.Peers.Receivable(d.dir.Name.Pool) {
		at, err := d.connectPeer(ctx, peer)
		if err != nil {
			unreached = errors.Join(unreached, fmt.Errorf("site %s: %w", peer.Site, err))
			continue
		}
		others = append(others, at)
	}
	return others, func() {
		for _, at := range others {
			at.Conn.Close()
		}
	}, unreached
}

// connectPeer connects to a peer and finds the directory there.
func (d *dirResources) connectPeer(ctx context.Context, peer events.PeerAdded) (host.Holding, error) {
	at := host.Holding{Peer: peer, Self: d.deps.Node.Site.UUID}
	options, err := d.deps.Dialer.Options(peer)
	if err != nil {
		return at, err
	}
	at.Conn, err = peers.Reach(peer.URL, append(options, nats.Name("tidemark repair of "+d.dir.Name.String()), nats.Timeout(d.deps.Timeouts.RepairDial))...)
	if err != nil {
		return at, peers.Refused(err, "the key of this site")
	}
	ctx, cancel := context.WithTimeout(ctx, d.deps.Timeouts.RepairDial)
	defer cancel()
	there, err := api.ResolveAt(ctx, at.Conn, peer, d.dir.Name)
	if err != nil {
		at.Conn.Close()
	}
	at.Directory = there.ID
	return at, err
}
