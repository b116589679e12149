package journal

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/ops"
)

// catalog returns the directory's read-only view, which answers queries.
func (od *openDirectory) catalog() host.Catalog {
	c := od.Catalog()
	c.ReadOnly = od.res.replacement.latch.Err() != nil
	c.Settled = od.operations.AwaitSettled
	c.Journal = od.journalView()
	c.Local = od.local.content
	c.RecallLeases = func(ctx context.Context) (func(), error) {
		// A replaced primary takes no writes, so clients could not deliver the writes that they have cached under a lease.
		if od.servesReplaced.Load() {
			return func() {}, nil
		}
		return od.clientServer.BeforeOperation(ctx, ops.Operation{Recalls: ops.EveryImage})
	}
	return c
}

// handlers returns the request handlers of a directory that is ready.
func (od *openDirectory) handlers() []rpc.Handler {
	c := od.catalog()
	handlers := c.Handlers()
	handlers = append(handlers, host.Contents{Catalog: c, Copy: od.Copy}.Handlers()...)
	handlers = append(handlers, od.imageHandlers(c)...)
	handlers = append(handlers, od.snapshotHandlers(c)...)
	handlers = append(handlers, od.jobHandlers()...)
	handlers = append(handlers, od.clientHandlers()...)
	handlers = append(handlers, od.Features.Handlers()...)
	handlers = append(handlers, source.RefuseVerify(od.Dir.ID, od.Dir.Name), api.SessionList.Handle(c.ID, od.listSessions))
	handlers = append(handlers, api.MirrorOverrule.Handle(c.ID, od.overrule))
	return append(handlers, od.journalHandlers()...)
}

// onChange returns a handler for a function that changes the directory. Under synchronous mirroring, the handler waits
// for another site to confirm the change. Then show builds the reply.
func onChange[Request, Reply any](
	od *openDirectory,
	request api.HostRequest[Request, Reply],
	change func(context.Context, Request) error,
	show func(Request) (Reply, error),
) rpc.Handler {
	return request.Handle(od.Dir.ID, func(ctx context.Context, r Request) (Reply, error) {
		changeErr := change(ctx, r)
		if err := od.awaitConfirmation(ctx, changeErr); err != nil {
			var none Reply
			return none, od.res.wrapWithDirectory(err)
		}
		return show(r)
	})
}

// onLong is [onChange] for a long-running change of an image.
func onLong[Request any](
	od *openDirectory,
	request api.HostRequest[Request, api.Image],
	change func(context.Context, Request, func(rpc.Progress)) error,
	show func(Request) (api.Image, error),
) rpc.Handler {
	return request.HandleLong(od.Dir.ID, func(ctx context.Context, r Request, progress func(rpc.Progress)) (api.Image, error) {
		changeErr := change(ctx, r, progress)
		if err := od.awaitConfirmation(ctx, changeErr); err != nil {
			return api.Image{}, od.res.wrapWithDirectory(err)
		}
		return show(r)
	})
}

func noReply[Request any](Request) (api.Nothing, error) { return api.Nothing{}, nil }

func (od *openDirectory) imageHandlers(c host.Catalog) []rpc.Handler {
	return []rpc.Handler{
		onChange(od, api.ImageCreate, od.images.Create, func(r api.ImageCreateRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(od, api.ImageResize, od.images.Resize, func(r api.ImageResizeRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(od, api.ImageRemove, od.images.Remove, noReply),
		onChange(od, api.ImagePurge, od.images.Purge, noReply),
		onChange(od, api.ImageRename, od.images.Rename, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.NewName) }),
		onChange(od, api.ImageLink, od.images.Link, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.Image) }),
		onChange(od, api.ImageClone, od.images.Clone, func(r api.ImageCloneRequest) (api.Image, error) { return c.Image(r.NewName) }),
		onChange(od, api.ImageFill, od.ranges.Fill, noReply),
		onChange(od, api.ImageCompare, od.ranges.Compare, noReply),
		onChange(od, api.GuestWrite, od.writeGuest, noReply),
		onChange(od, api.MetadataSet, od.setMetadata, noReply),
		onChange(od, api.MetadataUnset, od.images.UnsetMetadata, noReply),
		api.ImageRepair.HandleLong(od.Dir.ID,
			func(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) (api.Repaired, error) {
				repaired, err := od.repairImage(ctx, r, progress)
				return repaired, od.res.wrapWithDirectory(err)
			}),
		onLong(od, api.ImageFlatten, od.jobs.Flatten, func(r api.ImageRequest) (api.Image, error) { return c.Image(r.Image) }),
		onLong(od, api.ImageFeature, od.images.ChangeFeature, func(r api.ImageFeatureRequest) (api.Image, error) { return c.Image(r.Image) }),
	}
}

// writeGuest answers [api.GuestWrite]: it writes a few bytes into the image [api.GuestImage]. The key of a drill may
// send this request to every directory, so writeGuest itself refuses any directory that is not a drill's clone.
func (od *openDirectory) writeGuest(ctx context.Context, r api.GuestData) error {
	switch {
	case !od.Dir.IsPlanClone():
		return fault.New(fault.Denied, "it is not the clone of a plan's drill")
	case len(r.Data) == 0 || len(r.Data) > api.GuestBytesMax:
		return fault.New(fault.Usage, "a write takes 1 to %d bytes, not %d", api.GuestBytesMax, len(r.Data))
	}
	return od.ranges.Write(ctx, api.GuestImage, r.Offset, r.Data)
}

func (od *openDirectory) snapshotHandlers(c host.Catalog) []rpc.Handler {
	// changeAndShow runs a change of a snapshot, and describes the snapshot by the name that it has afterwards.
	changeAndShow := func(
		ctx context.Context, r api.SnapRequest, change func(context.Context, api.SnapRequest) ([]string, error), name string,
	) (api.Snapshot, error) {
		images, err := change(ctx, r)
		if err = od.awaitConfirmation(ctx, err); err != nil {
			return api.Snapshot{}, od.res.wrapWithDirectory(err)
		}
		return findSnapshot(c, images[0], name)
	}
	id := od.Dir.ID
	return []rpc.Handler{
		onChangeWithReply(od, api.SnapCreate, od.createSnapshot),
		onChange(od, api.SnapRemove, od.snapshots.Remove, noReply),
		onChange(od, api.SnapRollback, od.snapshots.Rollback, noReply),
		onChange(od, api.SnapLimit, od.snapshots.Limit, noReply),
		api.SnapProtect.Handle(id, func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return changeAndShow(ctx, r, od.snapshots.Protect, r.Snapshot)
		}),
		api.SnapUnprotect.Handle(id, func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return changeAndShow(ctx, r, od.snapshots.Unprotect, r.Snapshot)
		}),
		api.SnapRename.Handle(id, func(ctx context.Context, r api.SnapRenameRequest) (api.Snapshot, error) {
			rename := func(ctx context.Context, from api.SnapRequest) ([]string, error) {
				return od.snapshots.Rename(ctx, from, r.NewName)
			}
			return changeAndShow(ctx, api.SnapRequest{Image: r.Image, Snapshot: r.Snapshot}, rename, r.NewName)
		}),
	}
}

// onChangeWithReply is [onChange] for a function that builds its own reply.
func onChangeWithReply[Request, Reply any](
	od *openDirectory, request api.HostRequest[Request, Reply], change func(context.Context, Request) (Reply, error),
) rpc.Handler {
	return request.Handle(od.Dir.ID, func(ctx context.Context, r Request) (Reply, error) {
		reply, err := change(ctx, r)
		err = od.awaitConfirmation(ctx, err)
		return reply, od.res.wrapWithDirectory(err)
	})
}

func (od *openDirectory) jobHandlers() []rpc.Handler {
	table := od.jobs.Table(od.res.featureJobs()...)
	return append(table.Handlers(),
		onChangeWithReply(od, api.ImageCommit, od.jobs.Commit),
		onChangeWithReply(od, api.ImagePull, od.jobs.Pull),
		onChangeWithReply(od, api.PastRestore, od.jobs.Restore),
	)
}

func (od *openDirectory) historyHandlers() []rpc.Handler {
	o := od.historyOps
	unmark := func(ctx context.Context, r api.MarkRequest) (api.Nothing, error) {
		return api.Nothing{}, o.unmark(ctx, r)
	}
	return []rpc.Handler{
		onChangeWithReply(od, api.PastSet, o.set),
		onChangeWithReply(od, api.MarkSet, o.mark),
		onChangeWithReply(od, api.MarkRemove, unmark),
	}
}

func findSnapshot(c host.Catalog, image, name string) (api.Snapshot, error) {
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
func (od *openDirectory) sourceHandlers(reason events.TagReason) []rpc.Handler {
	// complete reports whether this copy knows its whole history. It normally does, because the journal has been replayed.
	// But if entries were lost, the history is complete only once this opening has logged the claim that records the loss.
	complete := func() bool { return reason != events.TagLost || od.claimed() }
	server := source.New(od.Copy, complete)
	server.OnContact = od.roster.recordContact
	server.OnCopied = od.history.FollowerCopied
	server.Users = func() ([]string, bool) {
		known := od.assembled.Load()
		return od.users(), known
	}
	server.Followers = od.parcels.Guard(server.Followers)
	confirm := api.SyncConfirm.Handle(od.Dir.ID, od.syncMirror.Confirm)
	explain := api.SyncExplain.Handle(od.Dir.ID, od.explain)
	return slices.Concat(
		server.Handlers(),
		source.ComparisonHandlers(od.Copy, server.Complete),
		od.Reports(od.history.StartsChanged).Handlers(),
		[]rpc.Handler{confirm, explain},
	)
}

// importEvents answers [api.JournalImport].
func (od *openDirectory) importEvents(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
	if err := od.clientServer.AwaitRecovery(ctx); err != nil {
		return api.JournalImportReply{}, err
	}
	return od.operations.Import(ctx, r.Entries, ops.ImportConfig{
		Local: od.local, Check: func() error { return od.jobs.CheckNoJob("import") }, Begin: od.state.beginImport,
	})
}

// wrapWithDirectory prefixes err with the directory's name; see [ops.WrapWithDirectory]. It returns nil for nil.
func (d *dirResources) wrapWithDirectory(err error) error {
	return ops.WrapWithDirectory(d.dir.Name, err)
}

// clientHandlers returns the handlers of operators' requests about gateways and programs.
func (od *openDirectory) clientHandlers() []rpc.Handler {
	server := od.clientServer
	list := func(context.Context, api.Nothing) ([]api.KnownClient, error) { return server.List(), nil }
	return []rpc.Handler{
		api.ClientList.Handle(od.Dir.ID, list),
		onChangeWithReply(od, api.ClientEvict, server.Evict),
		onChangeWithReply(od, api.ClientClear, server.Clear),
		onChangeWithReply(od, api.ClientSet, server.Configure),
		onChangeWithReply(od, api.ClientHandOver, server.HandOver),
		onChangeWithReply(od, api.ClientClearImage, server.ClearImage),
	}
}

// awaitConfirmation waits until another site has confirmed an operation, if the directory is mirrored synchronously.
// err is the operation's result. If err is not nil, it is returned at once. The wait takes place outside the operation
// lock, because writers may be paused while that lock is held. The wait has a timeout, because a person is waiting for
// the reply.
func (od *openDirectory) awaitConfirmation(ctx context.Context, err error) error {
	if err != nil || !od.syncMirror.Enabled() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, od.timeouts().SiteAway+time.Second)
	defer cancel()
	if od.syncMirror.Await(ctx) != nil {
		return fault.New(fault.Timeout, "it is done at this site, so do not repeat it, but no other site has confirmed it: %s",
			od.syncMirror.Explain())
	}
	return nil
}

func (od *openDirectory) journalHandlers() []rpc.Handler {
	return []rpc.Handler{
		api.JournalLoss.Handle(od.Dir.ID, func(ctx context.Context, _ api.Nothing) (api.JournalLost, error) {
			state, err := od.Journal.State(ctx)
			return od.res.describeContents(state), od.res.wrapWithDirectory(err)
		}),
		api.JournalReset.Handle(od.Dir.ID, func(ctx context.Context, r api.JournalResetRequest) (api.JournalResetReply, error) {
			reply, err := od.resetJournal(ctx, r)
			return reply, od.res.wrapWithDirectory(err)
		}),
		api.JournalResetLocal.HandleLong(od.Dir.ID, od.local.reset),
		onChange(od, api.JournalDisconnect, od.disconnectFollower, noReply),
		api.JournalImport.Handle(od.Dir.ID, func(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
			reply, err := od.importEvents(ctx, r)
			return reply, od.res.wrapWithDirectory(od.awaitConfirmation(ctx, err))
		}),
	}
}

// disconnectFollower makes the journal stop waiting for a follower.
func (od *openDirectory) disconnectFollower(ctx context.Context, r api.JournalFollowerRequest) error {
	d := od.res
	if r.Follower == "" {
		return fault.New(fault.Usage, "say which client of the journal is meant")
	}
	disconnected, err := d.followers.Disconnect(ctx, d.deps.Bus, d.dir.ID, r.Follower)
	for _, f := range disconnected {
		d.dir.EmitAt(f.Client, events.Disconnected, f.Mark, "by request")
	}
	return err
}

// resetJournal drops the journal's entries and disconnects its followers, which then need a resync. This node's copy
// does not change. A journal that contains only the claim of an earlier reset gets no new claim, and is not saved. Any
// other journal is saved to a file unless r.Discard is set, and most of it is saved before writers are paused. Only one
// reset runs at a time, so that the saved journal is in one piece.
func (od *openDirectory) resetJournal(ctx context.Context, r api.JournalResetRequest) (api.JournalResetReply, error) {
	if !od.resetting.TryLock() {
		return api.JournalResetReply{}, fault.New(fault.Busy, "the journal of %s is being reset already", od.Dir.Name)
	}
	defer od.resetting.Unlock()
	if od.justReset() {
		r.Discard = true
	}
	backup, err := od.res.shared.ArchiveJournal(ctx, od.Dir.Name, od.Dir.ID, od.Journal, r.Discard)
	if err == nil { // wait even if ctx ends: the outcome decides whether the saved journal stays
		err = od.operations.WithLock(context.WithoutCancel(ctx), func(ctx context.Context) error { return od.reset(ctx, backup) })
	}
	if err != nil {
		return api.JournalResetReply{}, errors.Join(err, backup.Abandon(ctx))
	}
	return backup.Reply(), nil
}

// justReset reports whether the journal contains only its reset.
func (od *openDirectory) justReset() bool {
	claim := od.claim.Load()
	return claim.Reason == events.TagReset && od.Applier.Marks().Logged.Position == claim.Mark.Position
}

// reset pauses writers, claims a new tag and trims all earlier messages. The caller holds the operation lock.
func (od *openDirectory) reset(ctx context.Context, backup *host.JournalArchiver) error {
	if _, err := od.Applier.Commit(ctx); err != nil { // most of the work, before writers are paused
		return err
	}
	if err := od.writer.Pause(); err != nil {
		return err
	}
	defer od.writer.Resume()

	if err := od.Applier.Drain(ctx); err != nil {
		return err
	}
	if err := backup.CatchUp(ctx); err != nil {
		return err
	}
	if err := od.res.disconnectAll(ctx); err != nil {
		return err
	}

	if !od.justReset() {
		if err := od.writer.ClaimNext(events.TagReset, 0); err != nil {
			return err
		}
	}
	// After this checkpoint, a restart finds the store at the only tag that the trim leaves.
	if err := od.Applier.Drain(ctx); err != nil {
		return err
	}
	if _, err := od.Applier.Commit(ctx); err != nil {
		return err
	}
	trimAll := func(events.Position) error { return od.Journal.Trim(ctx, od.Applier.LastSequence()) }
	if err := od.Applier.BetweenTrims(ctx, trimAll); err != nil {
		return err
	}
	od.Dir.EmitAt("", events.JournalReset, od.claim.Load().Mark, "")
	return nil
}

// repairImage reads an image, and repairs its damaged blocks from other copies.
func (od *openDirectory) repairImage(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) (api.Repaired, error) {
	image, err := ops.FindImage(od.Store, r.Image)
	if err != nil {
		return api.Repaired{}, err
	}
	if err := od.operations.AwaitSettled(ctx); err != nil {
		return api.Repaired{}, err
	}
	if image.Local() && len(image.Snapshots()) == 0 {
		return api.Repaired{}, fault.New(fault.Busy, "image %q is local: no other site has its blocks", r.Image)
	}
	if quarantine := image.Quarantine(); quarantine != nil {
		return api.Repaired{}, fault.New(fault.Busy, "image %q is quarantined, and repairing blocks does not help: %s",
			r.Image, quarantine.Cause)
	}
	return od.Repairs.Image(ctx, image, progress)
}
