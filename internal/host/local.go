package host

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// Local is where a site stores the content of a directory's local images: a journal, and a store at one node.
type Local struct {
	Folder string // of the store
	Stream string

	dir *Directory
}

// Local returns the location of the directory's local images.
func (d *Directory) Local() Local {
	return Local{Folder: store.Local(d.Folder()), Stream: events.LocalStream(d.Name, d.ID), dir: d}
}

// Exists reports whether this node has the folder.
func (l Local) Exists() (bool, error) { return l.dir.Service.FS.Exists(l.Folder) }

// Drop deletes the journal and the store, if they exist. The folder is deleted last, so that after a crash it shows
// that something is left.
func (l Local) Drop(ctx context.Context) error {
	if err := l.dir.Tenure.Check(ctx); err != nil {
		return err
	}
	if err := l.dir.Service.Bus.RemoveLog(ctx, l.Stream); err != nil {
		return err
	}
	return store.DropLocal(l.dir.Service.FS, l.dir.Folder())
}

// AnotherPrimary is why local images are emptied at a fail-over.
const AnotherPrimary = "another site has become primary"

// Discard is Drop for content that users may miss. It logs and emits an event if there was any.
func (l Local) GiveUp(ctx context.Context, why string) error {
	there, err := l.Exists()
	_, noLog := l.dir.Service.Bus.State(ctx, l.Stream)
	if err = cmp.Or(err, l.Drop(ctx)); err == nil && (there || !errors.Is(noLog, bus.ErrNotFound)) {
		l.dir.Log.Warn("the content of local images was dropped", "reason", why)
		l.dir.NoteAt("", events.LocalDropped, events.Mark{}, why)
	}
	return err
}
