package imageio

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/transfer/diskfile"
)

const (
	// readsAheadMax bounds the reads that are in flight or wait to be written.
	readsAheadMax = 8
	// gapBytesMax is the largest hole that is read, because that costs less than another request.
	gapBytesMax = 64 << 10
	// firstCheckReads is the number of reads at which an export first checks its content; see [checkIsDue].
	firstCheckReads = 512
)

// newSnapshotName returns a name that [api.IsExportSnapshot] accepts.
func newSnapshotName() string {
	return "export-" + time.Now().UTC().Format("20060102T150405Z") + "-" + strings.ToLower(rand.Text()[:6])
}

// Exported is the result of an export.
type Exported struct {
	Image string `json:"image"`
	File  string `json:"file"`
	Size  uint64 `json:"size"` // bytes
}

// exporter is one export.
type exporter struct {
	Session
	name      events.ImageName
	directory api.Directory
	content   api.Content
}

// Export writes an image or a snapshot to a raw file. A writable image is read from a temporary snapshot, so that the
// file shows it at one moment. See [diskfile.Create] for file. replace allows overwriting an existing file or device.
func (s Session) Export(ctx context.Context, name events.ImageName, file string, replace bool) (_ Exported, err error) {
	e := &exporter{Session: s, name: name}
	if err := e.find(ctx); err != nil {
		return Exported{}, err
	}
	bar := s.Progress
	defer bar.End()
	target, err := diskfile.Create(ctx, file, diskfile.TargetConfig{
		Stdout: s.Out, Size: e.content.Size, Replace: replace, Advanced: func(at uint64) { bar.Update(at, e.content.Size) },
	})
	if err != nil {
		return Exported{}, err
	}
	defer target.Close()

	if e.content.Writable { // it may change meanwhile, so the export reads a snapshot of its own
		snapshot := api.SnapRequest{Image: e.content.Name.Image, Snapshot: newSnapshotName()}
		stopKeeping := e.keepSnapshot(ctx, snapshot)
		defer stopKeeping()
		defer func() {
			bar.End()
			e.removeSnapshot(ctx, snapshot, err)
		}()
		if err := e.takeSnapshot(ctx, snapshot); err != nil {
			return Exported{}, err
		}
	}

	bar.Begin("exporting " + name.String())
	if err := e.copy(ctx, target); err != nil {
		return Exported{}, err
	}
	return Exported{Image: name.String(), File: file, Size: e.content.Size}, target.Commit(ctx, e.content.Size)
}

// find looks up the directory of the image or snapshot to export, and its size and version. It stores them in
// e.directory and e.content.
func (e *exporter) find(ctx context.Context) (err error) {
	limited, cancel := context.WithTimeout(ctx, e.Timeout)
	defer cancel()
	if e.directory, err = e.Site.Resolve(limited, e.name.DirectoryName); err != nil {
		return e.Site.ExplainDirectorySnapshot(limited, e.name, err)
	}
	name := api.ContentName{Image: e.name.Image, Snapshot: e.name.Snapshot}
	e.content, err = api.ContentInfo.Call(ctx, e.host(e.directory), name)
	return e.Site.ExplainDirectorySnapshot(limited, e.name, err)
}

func (e *exporter) snapshotCommand(verb, snapshot string) prose.Text {
	return hints.Command("snap", verb, e.name.Join(e.name.Image)+"@"+snapshot)
}

// keepSnapshot periodically tells the primary that the export still needs its temporary snapshot, until stop is called.
// Without those messages, the primary assumes that the export was killed, and removes the snapshot. They are sent from
// a goroutine, so they continue while the export is blocked on a pipe.
func (e *exporter) keepSnapshot(ctx context.Context, r api.SnapRequest) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	keep := func() {
		ctx, cancel := context.WithTimeout(ctx, api.SnapKeepInterval)
		defer cancel()
		_ = api.SnapKeep.Do(ctx, e.Site.HostOnce(e.directory), r) // the next message makes up for one that fails
	}
	keep()
	var keeping sync.WaitGroup
	keeping.Go(func() {
		for wait.Sleep(ctx, api.SnapKeepInterval) {
			keep()
		}
	})
	return func() {
		cancel()
		keeping.Wait()
	}
}

// takeSnapshot takes the export's temporary snapshot, and sets e.content so that the export reads that snapshot instead
// of the image.
func (e *exporter) takeSnapshot(ctx context.Context, r api.SnapRequest) error {
	// An interrupt does not cancel this request. Otherwise the snapshot could appear after the cleanup has tried to remove it.
	limited, cancel := e.cleanupContext(ctx, nil)
	defer cancel()
	err := api.SnapCreate.Do(limited, e.Site.Host(e.directory), api.SnapCreateRequest{SnapRequest: r})
	if err != nil {
		return fmt.Errorf("%s can be exported only from a snapshot, and none can be taken (name an existing one as IMAGE@SNAPSHOT): %w",
			e.name, err)
	}
	e.content, err = api.ContentInfo.Call(ctx, e.host(e.directory), api.ContentName(r))
	return err
}

// removeSnapshot removes the temporary snapshot of an export that has ended, and warns the user if that fails. cause is
// the export's error, or nil.
func (e *exporter) removeSnapshot(ctx context.Context, r api.SnapRequest, cause error) {
	ctx, cancel := e.cleanupContext(ctx, cause)
	defer cancel()
	if err := api.SnapRemove.Do(ctx, e.host(e.directory), r); fault.Ignore(fault.NotFound, err) != nil {
		e.Console.Warnf("the export's snapshot may remain (%v): run `%s`", err, e.snapshotCommand("remove", r.Snapshot))
	}
}

// piece is the result of a read. data is valid once done is closed.
type piece struct {
	offset uint64
	data   []byte
	done   chan struct{}
}

// copy writes the data of the exported image or snapshot to target. It runs several reads concurrently, but writes
// their results in order. It fails if the image or snapshot has changed meanwhile.
func (e *exporter) copy(ctx context.Context, target *diskfile.Target) error {
	group, inner := errgroup.WithContext(ctx)
	pieces := make(chan *piece, readsAheadMax)
	group.Go(func() error {
		defer close(pieces)
		return e.eachRead(inner, func(r api.ByteRange) {
			p := &piece{offset: r.Offset, done: make(chan struct{})}
			select {
			case pieces <- p:
				group.Go(func() error { return e.read(inner, r, p) })
			case <-inner.Done():
			}
		})
	})
	group.Go(func() error {
		for p := range pieces {
			if err := wait.For(inner, p.done); err != nil {
				return err
			}
			if err := target.Write(inner, p.data, p.offset); err != nil {
				return err
			}
		}
		return nil
	})
	err := group.Wait()

	// A successful copy is valid only if the content has not changed. After not_found or a usage error, the same check gives
	// a better message, because those errors may mean that the image was removed or has shrunk.
	if code := fault.CodeOf(err); code == "" || code == fault.NotFound || code == fault.Usage {
		if changed := e.checkUnchanged(ctx); changed != nil {
			return changed
		}
	}
	return err
}

// eachRead calls read for byte ranges that together cover all data of the exported image or snapshot, in ascending
// order. It skips large holes, and checks from time to time that the content has not changed.
func (e *exporter) eachRead(ctx context.Context, read func(api.ByteRange)) error {
	ask := func(r api.ContentRequest) (api.DataMap, error) {
		return api.ContentMap.Call(ctx, e.host(e.directory), r)
	}
	reads := 0
	return e.content.EachRead(e.name.String(), gapBytesMax, ask, func(r api.ByteRange) error {
		reads++
		if checkIsDue(reads) {
			if err := e.checkUnchanged(ctx); err != nil {
				return err
			}
		}
		read(r)
		return ctx.Err()
	})
}

// checkIsDue reports whether an export should check, at the read with this number, that the image has not changed. Such
// checks let the export of a changing image fail early, and not only at its end. The intervals between them double,
// because each check makes a replica stop replaying while it walks the image.
func checkIsDue(reads int) bool {
	isPowerOfTwo := reads&(reads-1) == 0
	return reads >= firstCheckReads && isPowerOfTwo
}

// read fetches the range r of the exported image or snapshot into p.data, and closes p.done. After an error, p.done
// stays open.
func (e *exporter) read(ctx context.Context, r api.ByteRange, p *piece) (err error) {
	p.data, err = api.ReadContent(ctx, e.host(e.directory), api.ContentRequest{ContentName: e.content.Name, ByteRange: r})
	if err != nil {
		return fmt.Errorf("read %s at byte %d: %w", e.name, r.Offset, err)
	}
	close(p.done)
	return nil
}

// checkUnchanged fails if the exported image or snapshot has changed or was removed since the export began. Otherwise
// all reads so far have seen the same content.
func (e *exporter) checkUnchanged(ctx context.Context) error {
	now, err := api.ContentInfo.Call(ctx, e.host(e.directory), e.content.Name)
	switch {
	case fault.CodeOf(err) == fault.NotFound:
		return fault.New(fault.NotFound, "the image or snapshot was removed during the export of %s", e.name)
	case err == nil && now != e.content:
		return fault.New(fault.Busy, "%s has changed during the export, and a replica cannot take a snapshot: export one of the primary's as IMAGE@SNAPSHOT, or run `%s` first",
			e.name, hints.Command("mirror", "pause", e.directory.Name))
	}
	return err
}
