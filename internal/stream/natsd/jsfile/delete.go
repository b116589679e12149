package jsfile

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
)

// To delete a stream, the server removes its configuration, renames its folder to .NAME.ID, and removes that. It ignores
// the error if the new name is too long. A member of a cluster then removes the folder under its old name. A single
// server leaves it, and gives its messages to the next stream of that name.
const (
	fileNameMax        = 255
	deletedAffixBytes  = 24 // two dots and the id
	deletePollInterval = time.Millisecond
)

// OutlivesDeletion reports whether a single server leaves the files of a stream when it deletes it.
func OutlivesDeletion(stream string) bool {
	return len(stream)+deletedAffixBytes > fileNameMax && len(stream) <= fileNameMax
}

// FinishDeletion waits until the running server has deleted a stream, and then removes the files that it has left. If ctx
// ends first, the stream stays as it is.
func (s Store) FinishDeletion(ctx context.Context, stream string) error {
	folder := StreamFolder(s.Dir, stream)
	for {
		configured, err := vfs.OS().Exists(filepath.Join(folder, configFile))
		if err != nil {
			return err
		}
		if !configured {
			break
		}
		if !wait.Sleep(ctx, deletePollInterval) {
			return ctx.Err()
		}
	}
	// The rename commits the deletion: the server's next start removes a folder whose name begins with a dot.
	deleted := StreamFolder(s.Dir, "."+rand.Text())
	if err := os.Rename(folder, deleted); err != nil {
		return vfs.IgnoreMissing(err)
	}
	go func() { _ = os.RemoveAll(deleted) }() // it takes seconds for a long journal
	return nil
}
