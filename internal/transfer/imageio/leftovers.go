package imageio

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/transport"
)

const (
	// deathTimeout is how long an owner may take to notice that an import was killed.
	deathTimeout = transport.SilenceTimeout + time.Second
	// folderPrefix begins the name of an import's temporary folder.
	folderPrefix = "tidemark-import-"
)

// temporaryName returns the name of an image until its import is complete.
func temporaryName(image string) string { return events.DeriveName(image, api.ImportSuffix) }

// clientName returns the name that the directory's owner has for the import of an image.
func clientName(image string) string { return events.DeriveName(api.ImportClientPrefix+image, "") }

// killedImports returns the disconnected clients that earlier imports of this image have left at the directory's owner.
// The owner needs some time to notice that an import was killed, so killedImports waits up to deathTimeout for
// connected clients to disconnect. It fails if another import is still running then, or if the directory is a replica.
func (i *importer) killedImports(ctx context.Context) ([]api.KnownClient, error) {
	running := func(c api.KnownClient) bool { return c.State == api.ClientConnected || c.State == api.ClientRecovering }
	deadline := time.Now().Add(deathTimeout)
	for {
		clients, err := api.ClientList.Call(ctx, i.host(i.directory), api.Nothing{})
		clients = slices.DeleteFunc(clients, func(c api.KnownClient) bool { return c.Name != clientName(i.name.Image) })
		switch {
		case !slices.ContainsFunc(clients, running):
			return clients, err
		case time.Now().After(deadline):
			return nil, fault.New(fault.Busy, "another import of %s is running, or was killed only seconds ago", i.name)
		case !wait.Sleep(ctx, admin.RetryDelay):
			return nil, ctx.Err()
		}
	}
}

// removeLeftovers removes what killed imports of this image have left: the owner's records of their clients (killed),
// and the incomplete image under its temporary name. Only such a record proves that the image is a leftover and not the
// user's own. So the records are cleared last, and the proof survives an interruption.
func (i *importer) removeLeftovers(ctx context.Context, killed []api.KnownClient) error {
	for _, c := range killed {
		if err := i.dismissClient(ctx, api.ClientEvict, c.ID); err != nil { // it may hold the image
			return err
		}
	}
	if err := i.freeTemporaryName(ctx, len(killed) > 0); err != nil {
		return err
	}
	for _, c := range killed {
		if err := i.dismissClient(ctx, api.ClientClear, c.ID); err != nil {
			return err
		}
	}
	return nil
}

// freeTemporaryName makes sure that no image has the temporary name that the import needs. leftover says that an
// earlier import was killed, in which case an image of that name is removed. Otherwise such an image may be the user's,
// and freeTemporaryName fails.
func (i *importer) freeTemporaryName(ctx context.Context, leftover bool) error {
	image, err := api.ImageInfo.Call(ctx, i.host(i.directory), api.ImageRequest{Image: temporaryName(i.name.Image)})
	switch {
	case err != nil:
		return fault.Ignore(fault.NotFound, err)
	case !leftover:
		return fault.New(fault.Exists, "the import needs the name %s: if an earlier import has left that image, run `%s`",
			image.Name, hints.Command("image", "remove", image.Name))
	}
	i.Console.Infof("removing %s, which an earlier import has left", image.Name)
	return i.removeImage(ctx, image.ID)
}

// dismissClient evicts or clears a client, unless it has left.
func (i *importer) dismissClient(
	ctx context.Context, request api.HostRequest[api.ClientRequest, []api.KnownClient], id events.ClientID,
) error {
	_, err := request.Call(ctx, i.host(i.directory), api.ClientRequest{Client: id.String()})
	return fault.Ignore(fault.NotFound, err)
}

// undo removes the incomplete image of a failed import. cause is the import's error, or nil after a success. undo
// returns an error if an incomplete image may remain.
func (i *importer) undo(ctx context.Context, cause error) error {
	switch {
	case i.stage == creating && mayPass(cause):
		// After a temporary error such as a timeout, the creation may have succeeded, or may still take effect.
		return cause
	case i.stage == created && cause != nil:
		return i.removeImage(ctx, i.image.ID)
	}
	return nil
}

// removeImage removes the incomplete image of an import, with its snapshots. It keeps the image if that no longer has
// its temporary name, because the final rename may have succeeded although its answer was lost. It also removes the
// import's conflict images, which hold the writes that the owner refused after it had evicted the importing client.
func (i *importer) removeImage(ctx context.Context, id events.ImageID) error {
	temporary := temporaryName(i.name.Image)
	all, err := api.ImageList.Call(ctx, i.host(i.directory), api.Nothing{})
	for _, image := range all {
		isImported := image.ID == id && image.Image == temporary
		hasRefusedWrites := image.ConflictOf == temporary && !image.ReadOnly // the conflict images of a resync are read-only
		if !isImported && !hasRefusedWrites {
			continue
		}
		err := i.removeSnapshots(ctx, image)
		if err == nil {
			err = api.ImageRemove.Do(ctx, i.host(i.directory), api.ImageRequest{Image: image.UUID})
		}
		if fault.Ignore(fault.NotFound, err) != nil {
			return err
		}
	}
	return fault.Ignore(fault.NotFound, err)
}

func (i *importer) removeSnapshots(ctx context.Context, image api.Image) error {
	all, err := api.SnapList.Call(ctx, i.host(i.directory), api.ImageRequest{Image: image.UUID})
	for _, s := range all {
		err := api.SnapRemove.Do(ctx, i.host(i.directory), api.SnapRequest{Image: image.UUID, Snapshot: s.Snapshot})
		if fault.Ignore(fault.NotFound, err) != nil {
			return fmt.Errorf("remove %s, which was taken during an import: %w", s.Name, err)
		}
	}
	return err
}

// NewClientFolder creates and locks a temporary folder for the local log of an importing client, and returns the folder
// with a function that removes it. It first removes the folders that killed imports have left. An import locks its
// folder before it puts anything there, so a folder that has files and is not locked is such a leftover.
func NewClientFolder() (folder string, remove func(), err error) {
	entries, _ := os.ReadDir(os.TempDir()) // creating the folder reports the error
	for _, e := range entries {
		if !e.IsDir() || !strings.HasPrefix(e.Name(), folderPrefix) {
			continue
		}
		old := filepath.Join(os.TempDir(), e.Name())
		// An empty folder may be new and not locked yet. Another user's folder cannot be read, and looks empty too.
		if files, _ := os.ReadDir(old); len(files) == 0 {
			continue
		}
		if lock, err := lockFolder(old); err == nil { // its import has ended
			_ = os.RemoveAll(old) // the next import tries again
			_ = lock.Close()
		}
	}

	var lock *os.File
	if folder, err = os.MkdirTemp("", folderPrefix); err == nil {
		lock, err = lockFolder(folder)
	}
	if err != nil {
		return "", nil, fmt.Errorf("create a temporary folder (TMPDIR says where): %w", err)
	}
	return folder, func() {
		_ = os.RemoveAll(folder) // the next import tries again
		_ = lock.Close()
	}, nil
}

func lockFolder(folder string) (*os.File, error) {
	f, err := os.Open(folder)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close() // read-only
		return nil, err
	}
	return f, nil
}
