package journal

import (
	"context"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// restoreInHalves restores an image of two blocks from a trash, and calls between after the first.
func restoreInHalves(ctx context.Context, d *directory, name string, between func() error) error {
	return newRestorer(d.opened).restore(ctx, trashedImage{
		func(context.Context) (api.RemovedImage, error) {
			return api.RemovedImage{Size: 8192, ObjectSize: 1 << 20}, nil
		},
		func(_ context.Context, offset, _ uint64) (_ api.TrashPiece, err error) {
			if offset > 0 {
				err = between()
			}
			return api.TrashPiece{Data: pattern(1, 4096), Offset: offset, Next: offset + 4096}, err
		},
	}, name, func(rpc.Progress) {})
}

// wantListed checks the names of a directory's images and snapshots.
func wantListed(t *testing.T, at *sitetest.Site, d *directory, want string) {
	t.Helper()
	var names []string
	for _, image := range must(t, at, d, api.ImageList, api.Nothing{}) {
		names = append(names, image.Image)
	}
	for _, s := range must(t, at, d, api.SnapList, api.ImageRequest{}) {
		names = append(names, s.Image+"@"+s.Snapshot)
	}
	if got := strings.Join(names, " "); got != want {
		t.Errorf("the directory has %q, want %q", got, want)
	}
}

func TestTrashRestoreLeavesNoHalfImageInASnapshot(t *testing.T) {
	t.Parallel()
	for code, want := range map[fault.Code]string{
		"":            "back disk0 disk0@half",
		fault.Timeout: "disk0 disk0@half",
		fault.Busy:    "back.restoring disk0 back.restoring@half disk0@half",
	} {
		at, _, d, _ := owning(t, 1<<20)
		err := restoreInHalves(t.Context(), d, "back", func() error {
			_, err := d.opened.snapshots.Create(t.Context(), snapRequest("", "half"))
			switch code {
			case fault.Timeout:
				err = fault.New(code, "the source does not answer")
			case fault.Busy:
				_, err = d.opened.snapshots.Protect(t.Context(), snapRequest("", "half"))
			}
			return err
		})
		if fault.CodeOf(err) != code {
			t.Errorf("it returned %v, want the code %q", err, code)
		}
		wantListed(t, at, d, want)
	}
}

// On a full disk, creations wait for the space that the removal frees.
func TestFailedRestoreIsRemovedWhileOthersWait(t *testing.T) {
	t.Parallel()
	at, _, d, _ := owning(t, 1<<20)
	full, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	err := restoreInHalves(t.Context(), d, "back", func() error {
		for range fillOperationsMax {
			waits := make(chan struct{})
			go d.opened.filler.Operate(t.Context(), func() error {
				close(waits)
				<-full.Done()
				return nil
			})
			<-waits
		}
		return fault.New(fault.NoSpace, "the disk is full")
	})
	if fault.CodeOf(err) != fault.NoSpace || full.Err() != nil {
		t.Errorf("it returned %v; the others: %v", err, full.Err())
	}
	wantListed(t, at, d, "disk0")
}

// writeAsClient writes to an image as a client with a name, which stays attached.
func writeAsClient(t *testing.T, at *sitetest.Site, d *directory, name, image string) error {
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.DirectoryResolve.Handle(func(context.Context, events.DirectoryName) (api.Directory, error) {
		return api.Directory{ID: d.dir.ID, Role: events.Master}, nil
	}))
	wantNil(t, err)
	defer stop()
	client, err := gateway.Open(gateway.Config{Data: sitetest.Folder(t), Name: name, Sites: []gateway.Site{{URL: at.Server.URL()}}, Timeout: sitetest.WaitTimeout, Log: at.Log})
	wantNil(t, err)
	t.Cleanup(func() { _ = client.Close(context.WithoutCancel(t.Context())) })
	link, err := client.Directory(t.Context(), d.dir.Name)
	wantNil(t, err)
	t.Cleanup(link.Close)
	wantNil(t, link.Operate(t.Context(), events.ImageCreated{Name: image, Size: piece}))
	dev, err := link.Open(t.Context(), image, "", false)
	wantNil(t, err)
	defer dev.Close(t.Context())
	return writeByte(t, dev)
}

// emptyVault returns one repository, with the name vault.
func emptyVault(t *testing.T) *backup.Repositories {
	t.Helper()
	folder, err := bucket.Open(bucket.Config{URL: "file://" + sitetest.Folder(t)})
	wantNil(t, err)
	_, err = repo.Init(t.Context(), folder, "password", repo.Settings{WorkFactor: 1})
	wantNil(t, err)
	access := &backup.Access{Storage: folder, Password: "password"}
	return backup.NewRepositories(backup.NewRepository("vault", func() (*backup.Access, error) { return access, nil }))
}

func TestFillingAnImageLeavesGuestsTheirSpace(t *testing.T) {
	tier.Medium(t)
	disk := &disk{}
	space := disk.space()
	disk.free.Store(900)
	r := newScheduleRig(t, func(r *scheduleRig) {
		withSpace(t, r.at, space, nil)
		r.repositories = emptyVault(t)
	})
	r.put("a", 0, 1)
	r.snap("", "s")
	saved := r.ends(r.begin(api.BackupCreate, api.BackupRequest{Repo: "vault", Snapshot: "s"}), events.JobCompleted)
	r.do(api.ImageRename, api.ImageNameRequest{Image: "a", NewName: "guest"})
	source := api.CopySource{Directory: r.d.dir.ID, Content: must(t, r.at, r.d, api.ContentInfo, api.ContentName{Image: "guest", Snapshot: "s"})}
	outcome := func(job api.Job) fault.Code {
		ended, err := r.wait(job)
		wantNil(t, err)
		return ended.Code
	}
	fillAll := func(want fault.Code, imported string) {
		t.Helper()
		for way, got := range map[string]fault.Code{
			"backup restore": outcome(r.begin(api.BackupRestore, api.BackupRestoreRequest{Repo: "vault", ID: saved.ID, Image: "a"})),
			"clone":          outcome(*must(t, r.at, r.d, api.ImageCopy, api.ImageCopyRequest{Image: "b", From: &source}).Job),
			"trash restore":  fault.CodeOf(restoreInHalves(t.Context(), r.d, "c", func() error { return nil })),
			"import":         fault.CodeOf(writeAsClient(t, r.at, r.d, "import of "+imported, imported+".importing")),
		} {
			if got != want {
				t.Errorf("%s with %d MiB free: code %q, want %q", way, disk.free.Load(), got, want)
			}
		}
	}

	disk.free.Store(65) // guests need 48, and background work 72
	space.Freed()
	fillAll(fault.NoSpace, "d")
	wantNil(t, writeAsClient(t, r.at, r.d, "program", "mine.importing"))
	wantListed(t, r.at, r.d, "d.importing guest mine.importing guest@s") // the command removes the image of an import
	if state := r.d.localStatus().State; state != string(Ready) {
		t.Errorf("the directory is %s", state)
	}

	disk.free.Store(900)
	space.Freed()
	fillAll("", "e")
	disk.free.Store(65)
	space.Freed()
	for _, filled := range []string{"a", "b", "c"} {
		r.write(filled, 0, pattern(2, 4096))
	}
}

func TestOnlyGuestsMakeANodeBusy(t *testing.T) {
	t.Parallel()
	_, s, d, _ := owning(t, 1<<20)
	busySince := func(at time.Time) (busy bool) {
		for ; !busy && at.Before(time.Now()); at = at.Add(100 * time.Millisecond) {
			busy = s.shared.Load.GuestsWrite(at)
		}
		return busy
	}
	began := time.Now()
	wantNil(t, restoreInHalves(t.Context(), d, "back", func() error { return nil }))
	if busySince(began) {
		t.Error("a restore would yield to itself")
	}
	write(t, open(t, s, "vms/prod/back"), pattern(1, 4096), 0, false)
	if !busySince(began) {
		t.Error("nothing would yield to a guest")
	}
}
