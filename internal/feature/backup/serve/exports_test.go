package serve

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
)

const chunk = 4096

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// filled returns a chunk for each letter. A space is a hole.
func filled(letters string) (p []byte) {
	for _, b := range []byte(strings.ReplaceAll(letters, " ", "\x00")) {
		p = append(p, bytes.Repeat([]byte{b}, chunk)...)
	}
	return p
}

// copyOut reads an image, and checks that what its block status calls zeroes is that.
func copyOut(t *testing.T, c content, size uint64) []byte {
	t.Helper()
	p := bytes.Repeat([]byte{'?'}, int(size))
	must(t, c.ReadAt(t.Context(), p, 0))
	for at := uint64(0); at < size; {
		extents, err := c.Extents(t.Context(), at, size-at)
		must(t, err)
		for _, e := range extents {
			if e.Zero && slices.Max(p[at:][:e.Length]) != 0 {
				t.Errorf("%+v at %d has data", e, at)
			}
			at += e.Length
		}
	}
	return p
}

// fake is a [Repository] whose chunks are named by their letter, and whose lists have two of them.
type fake struct {
	name       string
	backups    []repo.Listed
	objects    sync.Map
	away, room atomic.Bool
	reads      atomic.Int64
}

func (f *fake) add(letters string) repo.Backup {
	n := len(f.backups) + 1
	b := repo.Backup{ID: repo.NewID("vms/db", time.Unix(int64(n), 0)), Directory: "vms/db", Started: events.Instant(n)}
	var chunks []repo.Chunk
	for i, letter := range letters {
		if letter != ' ' {
			chunks = append(chunks, repo.Chunk{Offset: uint64(i) * chunk, Name: string(letter)})
			f.objects.Store(string(letter), object{data: filled(string(letter))})
		}
	}
	image := repo.Image{Names: []string{"disk", "boot"}, Size: uint64(len(letters)) * chunk}
	for list := range slices.Chunk(chunks, 2) {
		name := fmt.Sprint(b.ID, list[0].Offset)
		image.Lists = append(image.Lists, name)
		f.objects.Store(name, object{list: list})
	}
	b.Images = []repo.Image{image}
	f.backups = append(f.backups, repo.Listed{Backup: b, State: repo.Complete})
	return b
}

func (f *fake) Fingerprint() string { return "of " + f.name }
func (f *fake) ChunkBytes() uint64  { return chunk }
func (f *fake) List(context.Context, string, repo.Chooser) ([]repo.Listed, error) {
	return f.backups, nil
}

func (f *fake) Get(_ context.Context, id string) (repo.Backup, error) {
	return f.backups[slices.IndexFunc(f.backups, func(l repo.Listed) bool { return l.ID == id })].Backup, nil
}

func (f *fake) read(name string) (object, error) {
	f.reads.Add(1)
	stored, _ := f.objects.Load(name)
	if o, ok := stored.(object); ok {
		return o, nil
	}
	return object{}, fault.New(fault.Corrupt, "%s is missing", name)
}

func (f *fake) ReadList(_ context.Context, name string) ([]repo.Chunk, error) {
	o, err := f.read(name)
	return o.list, err
}

func (f *fake) ReadChunk(_ context.Context, name string) ([]byte, error) {
	o, err := f.read(name)
	return o.data, err
}

func (f *fake) config(scratch string) Config {
	return Config{
		CacheBytes: 16 * chunk, Log: slog.New(slog.DiscardHandler), Scratch: scratch, FS: vfs.OS(),
		ParseMoment: func(string) (events.Instant, error) { return 0, nil },
		Connect: func(context.Context) (Repository, error) {
			if f.away.Load() {
				return nil, fault.New(fault.Timeout, "away")
			}
			return f, nil
		},
		Free: func(string) (free, total uint64, _ error) {
			if f.room.Load() {
				free = 1 << 40
			}
			return free, 1 << 40, nil
		},
	}
}

// serve calls use with a session of a server, and then stops both.
func (f *fake) serve(t *testing.T, scratch, selector string, use func(*Exports, *device)) {
	t.Helper()
	e, err := Open(t.Context(), f.config(scratch))
	must(t, err)
	d, err := e.openDevice(t.Context(), "vms/db/disk@"+selector)
	must(t, err)
	use(e, d)
	must(t, errors.Join(d.Close(t.Context()), e.Close()))
}

func expect(t *testing.T, d *device, letters string) {
	t.Helper()
	if !bytes.Equal(copyOut(t, d, d.info.Size), filled(letters)) {
		t.Errorf("the image is not %q", letters)
	}
}

func TestOpeningReadsNoListAndAReadOnlyAFew(t *testing.T) {
	var f fake
	f.add(strings.Repeat("ab ", 1024))
	f.serve(t, "", latest, func(_ *Exports, d *device) {
		opening := f.reads.Load()
		must(t, d.ReadAt(t.Context(), make([]byte, 1), 0))
		if opening != 0 || f.reads.Load() > 12 || !d.info.ReadOnly {
			t.Errorf("%d and %d requests; %+v", opening, f.reads.Load(), d.info)
		}
		extents, err := d.Extents(t.Context(), 1, 3*chunk)
		if want := []nbd.Extent{{Length: 2*chunk - 1}, {Length: chunk, Hole: true, Zero: true}, {Length: 1}}; !slices.Equal(extents, want) {
			t.Errorf("%+v, %v", extents, err)
		}
	})
}

func TestWhatIsLostIsEIO(t *testing.T) {
	const letters = " a b cd ef "
	for list, want := range []string{"!!!!!cd e! ", " a b!!!!e! ", " a b cd!!!!"} {
		var f fake
		f.objects.Delete(f.add(letters).Images[0].Lists[list])
		f.objects.Delete("f")
		f.serve(t, "", latest, func(_ *Exports, d *device) {
			for i, letter := range want {
				p := make([]byte, chunk)
				err := d.ReadAt(t.Context(), p, uint64(i)*chunk)
				extents, _ := d.Extents(t.Context(), uint64(i)*chunk, chunk)
				if lost := letter == '!'; lost != (nbd.Errno(err) == wire.EIO) || lost && len(extents) > 0 && extents[0].Zero || !lost && !bytes.Equal(p, filled(string(letter))) {
					t.Errorf("without list %d, chunk %d: %v, %+v", list, i, err, extents)
				}
			}
		})
	}
}

func TestSequentialReadsFindTheirChunksInABoundedCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const letters = "abcdefghijklmnopqrstuvwxyz"
		var f fake
		f.add(letters)
		f.serve(t, "", latest, func(e *Exports, d *device) {
			for i, letter := range letters {
				if _, cached := e.objects.cache.get(string(letter)); cached != (i > 1) || e.objects.cache.bytes > 16*chunk {
					t.Errorf("chunk %d: cached is %t, among %d bytes", i, cached, e.objects.cache.bytes)
				}
				must(t, d.ReadAt(t.Context(), make([]byte, chunk), uint64(i)*chunk))
				synctest.Wait()
			}
		})
	})
}

func TestAbsentRepositoryPausesReadsButNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f fake
		f.add("ab")
		f.serve(t, t.TempDir(), latest, func(e *Exports, d *device) {
			f.away.Store(true)
			gone, err := e.openDevice(t.Context(), "vms/db/boot@latest")
			must(t, err)
			results := make(chan error, 2)
			for _, session := range []*device{gone, d} {
				go func() { results <- session.ReadAt(t.Context(), make([]byte, 1), 0) }()
			}
			must(t, gone.change(t.Context(), filled("x"), chunk, chunk, true))
			if wait.Sleep(t.Context(), time.Hour); len(results) > 0 {
				t.Fatal(<-results)
			}
			if gone.Abandon(); !errors.Is(<-results, context.Canceled) || gone.Close(t.Context()) != nil {
				t.Error("the session of a client that has gone does not end cleanly")
			}
			f.away.Store(false)
			must(t, <-results)
			expect(t, d, "ax")
		})
	})
}

func TestLatestKeepsItsMeaningWhileItIsOpen(t *testing.T) {
	var f fake
	f.add("a")
	f.serve(t, "", latest, func(e *Exports, _ *device) {
		for selector, want := range map[string]string{latest: "a", f.add("b").ID: "b"} {
			d, err := e.openDevice(t.Context(), "vms/db/boot@"+selector)
			must(t, err)
			expect(t, d, want)
			must(t, d.Close(t.Context()))
		}
	})
}

func TestScratchFolderPinsOneMoment(t *testing.T) {
	var f fake
	folder := t.TempDir()
	f.add("zz")
	f.serve(t, folder, latest, func(*Exports, *device) {}) // looking pins nothing
	f.serve(t, folder, f.add("ab").ID, func(_ *Exports, d *device) { must(t, d.change(t.Context(), filled("x"), 0, chunk, false)) })
	f.serve(t, folder, latest, func(*Exports, *device) {})
	newer := f.add("cd")
	f.serve(t, folder, latest, func(e *Exports, d *device) {
		expect(t, d, "xb")
		if _, err := e.Open(t.Context(), "vms/db/disk@"+newer.ID); fault.CodeOf(err) != fault.Exists {
			t.Errorf("another moment: %v", err)
		}
		if _, err := Open(t.Context(), f.config(folder)); fault.CodeOf(err) != fault.Busy {
			t.Errorf("a second server: %v", err)
		}
	})
	if _, err := Open(t.Context(), (&fake{name: "other"}).config(folder)); !errors.Is(err, errOtherRepository) {
		t.Errorf("another repository: %v", err)
	}
	must(t, os.Remove(filepath.Join(folder, fileName("vms/db"), pinFile)))
	f.serve(t, folder, latest, func(_ *Exports, d *device) {
		if d.ReadAt(t.Context(), make([]byte, 1), 0) == nil {
			t.Error("writes that have lost their pin are laid over another backup")
		}
	})
}

func TestFetchedBackupNeedsNoRepository(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f fake
		folder := t.TempDir()
		f.add("a bcc")
		f.serve(t, folder, latest, func(e *Exports, d *device) {
			must(t, d.change(t.Context(), nil, 0, chunk, false))
			if synctest.Wait(); e.objects.scratch.has("b") {
				t.Error("the background takes the guests' room")
			}
			f.room.Store(true)
			wait.Sleep(t.Context(), 2*fetchRetryInterval)
		})
		f.away.Store(true)
		f.serve(t, folder, latest, func(e *Exports, d *device) {
			expect(t, d, "  bcc")
			must(t, os.Rename(e.objects.scratch.fetched("c"), e.objects.scratch.fetched("b")))
		})
		f.away.Store(false)
		f.serve(t, folder, latest, func(_ *Exports, d *device) { expect(t, d, "  bcc") })
	})
}

func TestMomentWithoutItsSegmentsIsRefused(t *testing.T) {
	var f fake
	f.add("  ")
	f.backups[0].Continuous.Base = "another"
	e, err := Open(t.Context(), f.config(""))
	must(t, err)
	if _, err := e.Open(t.Context(), "vms/db/disk@latest"); err == nil {
		t.Error("it is served as zeroes")
	}
	must(t, e.Close())
}

func TestRestartDoesNotAwaitAStalledRepository(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{}
		f.add("a")
		cfg := f.config(t.TempDir())
		e, err := Open(t.Context(), cfg)
		must(t, err)
		m, release, err := e.acquire(t.Context(), "vms/db", latest)
		must(t, err)
		_, err = m.overlay(0)
		release()
		must(t, errors.Join(err, e.Close()))

		cfg.Connect = func(ctx context.Context) (Repository, error) {
			wait.Sleep(ctx, time.Minute)
			return nil, fault.New(fault.Timeout, "stalled")
		}
		began := time.Now()
		e, err = Open(t.Context(), cfg)
		must(t, err)
		_, release, err = e.acquire(t.Context(), "vms/db", latest)
		must(t, err)
		if release(); time.Since(began) > pinnedStartTimeout {
			t.Errorf("it took %v", time.Since(began))
		}
		must(t, e.Close())
	})
}

func TestMomentBeforeAGapIsServedOnlyByItsID(t *testing.T) {
	f := &fake{}
	b := f.add("ab")
	f.backups[0].Gap = "a segment is missing"
	f.serve(t, "", b.ID, func(e *Exports, _ *device) {
		if _, err := e.openDevice(t.Context(), "vms/db/disk@latest"); !strings.Contains(fmt.Sprint(err), "@"+b.ID) {
			t.Errorf("the latest: %v", err)
		}
	})
}
