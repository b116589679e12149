package holder

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/replica"
	"tidemark/internal/vfs"
)

// Local is where a site keeps the content of a directory's local images: a journal, and a replica at one node.
type Local struct {
	FS     vfs.FS
	Folder string // of the directory's own copy
	Stream string
	Tenure *Tenure

	dropped func(why string)
}

// Local returns the place of the local images of a directory that is held under a tenure.
func (s Service) Local(fsys vfs.FS, t *Tenure, id events.DirectoryID, name events.DirectoryName) Local {
	return Local{
		FS: fsys, Folder: s.Node.ReplicaDir(id), Stream: events.LocalStream(name, id), Tenure: t,
		dropped: func(why string) { s.noteDropped(id, name, why) },
	}
}

// Exists reports whether this node has anything of it.
func (l Local) Exists() (bool, error) { return l.FS.Exists(replica.Local(l.Folder)) }

// Drop deletes it; what is not there is no error. The folder goes last: after a crash it shows that something is left.
func (l Local) Drop(ctx context.Context) error {
	if err := l.Tenure.Check(ctx); err != nil {
		return err
	}
	if err := l.Tenure.bus.RemoveLog(ctx, l.Stream); err != nil {
		return err
	}
	return replica.DropLocal(l.FS, l.Folder)
}

// AnotherPrimary is why local images are emptied at a fail-over.
const AnotherPrimary = "another site has become primary"

// GiveUp is Drop for content that somebody may miss: listeners are told, if there was any.
func (l Local) GiveUp(ctx context.Context, why string) error {
	there, err := l.Exists()
	_, noLog := l.Tenure.bus.State(ctx, l.Stream)
	if err = cmp.Or(err, l.Drop(ctx)); err == nil && (there || !errors.Is(noLog, bus.ErrNotFound)) {
		l.dropped(why)
	}
	return err
}

func (s Service) noteDropped(id events.DirectoryID, name events.DirectoryName, why string) {
	s.Log.Warn("the content of local images was dropped", "directory", name.String(), "reason", why)
	s.Note(events.LifecycleNoted{What: events.LocalDropped, Directory: id, Pool: name.Pool, Path: name.Path, Detail: why})
}
