package journal

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// copy is what is asked about without changing it.
func (l *life) copy() host.Catalog {
	c := l.Catalog()
	c.Settled, c.Journal, c.Local = l.operations.settled, l.journal(), l.local.content
	c.CallIn = func(ctx context.Context) (func(), error) {
		return l.reception.before(ctx, operation{callsIn: everyImage})
	}
	return c
}

// handlers answer the requests about the directory while it is ready.
func (l *life) handlers() []rpc.Handler {
	c := l.copy()
	handlers := c.Handlers()
	handlers = append(handlers, l.imageHandlers(c)...)
	handlers = append(handlers, l.snapshotHandlers(c)...)
	handlers = append(handlers, l.jobHandlers()...)
	handlers = append(handlers, l.clientHandlers()...)
	handlers = append(handlers, l.historyHandlers(c)...)
	handlers = append(handlers, host.RefuseVerify(l.Dir.ID, l.Dir.Name), rpc.On(api.HostSubject(c.ID, api.SessionList), l.listSessions))
	return append(handlers, l.journalHandlers()...)
}

// on makes a handler of a function that changes the directory. show describes the result.
func on[Request, Reply any](l *life, request string, change func(context.Context, Request) error, show func(Request) (Reply, error)) rpc.Handler {
	return rpc.On(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request) (Reply, error) {
		var none Reply
		if err := l.state.confirmed(ctx, change(ctx, r)); err != nil {
			return none, l.res.refuse(err)
		}
		return show(r)
	})
}

// onLong is on for a change of an image that may take long.
func onLong[Request any](l *life, request string, change func(context.Context, Request, func(rpc.Progress)) error, show func(Request) (api.Image, error)) rpc.Handler {
	return rpc.OnLong(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request, tell func(rpc.Progress)) (api.Image, error) {
		if err := l.state.confirmed(ctx, change(ctx, r, tell)); err != nil {
			return api.Image{}, l.res.refuse(err)
		}
		return show(r)
	})
}

func nothing[Request any](Request) (api.Nothing, error) { return api.Nothing{}, nil }

// imageHandlers answer what is said about images.
func (l *life) imageHandlers(c host.Catalog) []rpc.Handler {
	return []rpc.Handler{
		on(l, api.ImageCreate, l.images.create, func(r api.ImageCreateRequest) (api.Image, error) { return c.Image(r.Image) }),
		on(l, api.ImageResize, l.images.resize, func(r api.ImageResizeRequest) (api.Image, error) { return c.Image(r.Image) }),
		on(l, api.ImageRemove, l.images.remove, nothing),
		on(l, api.ImageRename, l.images.rename, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.NewName) }),
		on(l, api.ImageLink, l.images.link, func(r api.ImageNameRequest) (api.Image, error) { return c.Image(r.Image) }),
		on(l, api.ImageClone, l.images.clone, func(r api.ImageCloneRequest) (api.Image, error) { return c.Image(r.NewName) }),
		on(l, api.ImageFill, l.ranges.fill, nothing),
		on(l, api.ImageCompare, l.ranges.compare, nothing),
		on(l, api.MetadataSet, l.images.setMetadata, nothing),
		on(l, api.MetadataUnset, l.images.unsetMetadata, nothing),
		rpc.OnLong(api.HostSubject(l.Dir.ID, api.ImageRepair),
			func(ctx context.Context, r api.ImageRequest, tell func(rpc.Progress)) (api.Repaired, error) {
				repaired, err := l.repairImage(ctx, r, tell)
				return repaired, l.res.refuse(err)
			}),
		onLong(l, api.ImageFlatten, l.flatten, func(r api.ImageRequest) (api.Image, error) { return c.Image(r.Image) }),
		onLong(l, api.ImageFeature, l.images.changeFeature, func(r api.ImageFeatureRequest) (api.Image, error) { return c.Image(r.Image) }),
	}
}

// snapshotHandlers answer what is said about snapshots.
func (l *life) snapshotHandlers(c host.Catalog) []rpc.Handler {
	shown := func(ctx context.Context, r api.SnapRequest, change func(context.Context, api.SnapRequest) ([]string, error), name string) (api.Snapshot, error) {
		images, err := change(ctx, r)
		if err = l.state.confirmed(ctx, err); err != nil {
			return api.Snapshot{}, l.res.refuse(err)
		}
		return shownSnapshot(c, images[0], name)
	}
	id := l.Dir.ID
	return []rpc.Handler{
		asked(l, api.SnapCreate, l.snapshots.create),
		on(l, api.SnapRemove, l.snapshots.remove, nothing),
		on(l, api.SnapRollback, l.snapshots.rollback, nothing),
		on(l, api.SnapLimit, l.snapshots.limit, nothing),
		rpc.On(api.HostSubject(id, api.SnapProtect), func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return shown(ctx, r, l.snapshots.protect, r.Snapshot)
		}),
		rpc.On(api.HostSubject(id, api.SnapUnprotect), func(ctx context.Context, r api.SnapRequest) (api.Snapshot, error) {
			return shown(ctx, r, l.snapshots.unprotect, r.Snapshot)
		}),
		rpc.On(api.HostSubject(id, api.SnapRename), func(ctx context.Context, r api.SnapRenameRequest) (api.Snapshot, error) {
			rename := func(ctx context.Context, from api.SnapRequest) ([]string, error) {
				return l.snapshots.rename(ctx, from, r.NewName)
			}
			return shown(ctx, api.SnapRequest{Image: r.Image, Snapshot: r.Snapshot}, rename, r.NewName)
		}),
	}
}

// asked makes a handler of a function that changes the directory and describes the result itself.
func asked[Request, Reply any](l *life, request string, f func(context.Context, Request) (Reply, error)) rpc.Handler {
	return rpc.On(api.HostSubject(l.Dir.ID, request), func(ctx context.Context, r Request) (Reply, error) {
		reply, err := f(ctx, r)
		return reply, l.res.refuse(l.state.confirmed(ctx, err))
	})
}

// handlers answer what is said about jobs.
func (l *life) jobHandlers() []rpc.Handler {
	js := l.jobs
	return append(js.served().Handlers(), asked(l, api.ImageCommit, js.commit), asked(l, api.ImagePull, js.pull), asked(l, api.PastRestore, js.restore))
}

// handlers answer what is said about the past.
func (l *life) historyHandlers(c host.Catalog) []rpc.Handler {
	o := l.past
	unmark := func(ctx context.Context, r api.MarkRequest) (api.Nothing, error) {
		return api.Nothing{}, o.unmark(ctx, r)
	}
	return append(o.past.Handlers(c), asked(l, api.PastSet, o.set), asked(l, api.MarkSet, o.mark), asked(l, api.MarkRemove, unmark))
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

// sourceHandlers let followers copy and follow the directory.
func (l *life) sourceHandlers(reason events.TagReason) []rpc.Handler {
	source := l.Source(func() bool { return reason != events.TagLost || l.claimed() }) // everything was replayed before
	source.Heard = l.roster.hear
	confirm := rpc.On(api.HostSubject(l.Dir.ID, api.SyncConfirm), l.synchrony.confirm)
	return append(append(source.Handlers(), confirm), l.Reports().Handlers()...)
}

// flatten copies into a clone the data that it still reads from its parent, and then detaches it. It runs as a job,
// unless a known copy is too old to read the entries of jobs.
func (l *life) flatten(ctx context.Context, r api.ImageRequest, tell func(rpc.Progress)) error {
	if l.Dir.Understood(events.RevisionJobs, "jobs") == nil {
		return l.jobs.flatten(ctx, r, tell)
	}
	return l.images.flatten(ctx, r, tell)
}

// importEvents answers [api.JournalImport].
func (l *life) importEvents(ctx context.Context, r api.JournalImportRequest) (api.JournalImportReply, error) {
	if err := l.reception.AwaitRecovery(ctx); err != nil {
		return api.JournalImportReply{}, err
	}
	return l.operations.Import(ctx, r.Entries, ImportConfig{
		Local: l.local, Check: func() error { return l.jobs.vacant("import") }, Begin: l.state.importing,
	})
}

func (d *dirResources) refuse(err error) error { return InDirectory(d.dir.Name, err) }

// handlers answer what operators say about clients.
func (l *life) clientHandlers() []rpc.Handler {
	r := l.reception
	list := func(context.Context, api.Nothing) ([]api.KnownClient, error) { return r.list(), nil }
	return []rpc.Handler{
		rpc.On(api.HostSubject(l.Dir.ID, api.ClientList), list),
		asked(l, api.ClientEvict, r.evict), asked(l, api.ClientClear, r.clear), asked(l, api.ClientSet, r.set),
		asked(l, api.ClientHandOver, r.handOver), asked(l, api.ClientClearImage, r.clearImage),
	}
}

// confirmed passes on how an operation ended, and for one that is done waits for another site. It does so after the
// operation's turn, which may stop writers, and for a bounded time, because a person waits for the answer.
func (d *directory) confirmed(ctx context.Context, err error) error {
	d.mu.Lock()
	l := d.life
	d.mu.Unlock()
	if err != nil || l == nil || !l.synchrony.on() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, d.deps.Timeouts.SiteAway+time.Second)
	defer cancel()
	if l.synchrony.await(ctx) != nil {
		return fault.New(fault.Timeout, "it is done at this site, so do not repeat it, but no other site has confirmed it: %s", l.synchrony.why())
	}
	return nil
}
