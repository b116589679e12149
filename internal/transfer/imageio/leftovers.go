package imageio

import (
	"cmp"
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

// killedImports returns the absent clients that were importing the image. It fails if one is running, and at a replica.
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

// removeLeftovers removes the clients and the image of killed imports. Without such a client, an image with the
// temporary name may be the user's, so the clients go last.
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

// freeTemporaryName removes the image with the temporary name if it is a leftover, and fails if there is another.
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

// undo removes the image of an import that has ended with cause. It returns an error if an incomplete image may remain.
func (i *importer) undo(ctx context.Context, cause error) error {
	switch {
	case i.stage == creating && mayPass(cause): // the image may exist, or appear yet
		return cause
	case i.stage == created && cause != nil:
		return i.removeImage(ctx, i.image.ID)
	}
	return nil
}

// removeImage removes an import's image, unless it has lost its temporary name: a rename may have been executed although
// its answer was lost. It also removes the conflict images with the writes that were refused after an eviction.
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
			err = api.ImageRemove.Do(ctx, i.host(i.directory), api.ImageRequest{Image: reference(image)})
		}
		if fault.Ignore(fault.NotFound, err) != nil {
			return err
		}
	}
	return fault.Ignore(fault.NotFound, err)
}

// reference returns what names an image in requests, even if another takes its name: its UUID. Release 0.2.0 has no
// UUIDs, so there it is the name.
func reference(image api.Image) string { return cmp.Or(image.UUID, image.Image) }

func (i *importer) removeSnapshots(ctx context.Context, image api.Image) error {
	all, err := api.SnapList.Call(ctx, i.host(i.directory), api.ImageRequest{Image: reference(image)})
	for _, s := range all {
		err := api.SnapRemove.Do(ctx, i.host(i.directory), api.SnapRequest{Image: reference(image), Snapshot: s.Snapshot})
		if fault.Ignore(fault.NotFound, err) != nil {
			return fmt.Errorf("remove %s, which was taken during an import: %w", s.Name, err)
		}
	}
	return err
}

// NewClientFolder creates the temporary folder for a client's front log, and removes those of killed imports. An import
// locks its folder before it puts anything there.
func NewClientFolder() (folder string, remove func(), err error) {
	entries, _ := os.ReadDir(os.TempDir()) // creating the folder reports the error
	for _, e := range entries {
		if !e.IsDir() || !strings.HasPrefix(e.Name(), folderPrefix) {
			continue
		}
		old := filepath.Join(os.TempDir(), e.Name())
		if files, _ := os.ReadDir(old); len(files) == 0 { // it is new, or another user's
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
