package holder

import (
	"context"

	"tidemark/events"
	"tidemark/internal/replica"
	"tidemark/internal/vfs"
)

// Local is where a site keeps the content of a directory's local images: a journal, and a replica at one node.
type Local struct {
	FS     vfs.FS
	Folder string // of the directory's own copy
	Stream string
	Tenure *Tenure
}

// Local returns the place of the local images of a directory that is held under a tenure.
func (s Service) Local(fsys vfs.FS, t *Tenure, id events.DirectoryID, name events.DirectoryName) Local {
	return Local{FS: fsys, Folder: s.Node.ReplicaDir(id), Stream: events.LocalStream(name, id), Tenure: t}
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
