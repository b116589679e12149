// Package usage finds what takes the space in a node's data folder, and how fast its disk fills. The files say how much,
// and the copies that the service has open say what for.
package usage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// applyTimeout is how long a measurement waits, in all, for acknowledged writes to reach the files of primaries.
const applyTimeout = time.Second

// AddTo lets a service, which must not run yet, answer an [api.UsageRequest] and forecast when its disk is full.
func AddTo(s *host.Service) {
	s.Measure = newMeter(s.Node, s.OpenCopies).measure
	s.Tasks = append(s.Tasks, func(ctx context.Context) { sampleDisks(ctx, s) })
}

// meter measures a data folder.
type meter struct {
	node   site.Node
	copies func() map[string]host.CopyInfo
	turn   chan struct{} // holds a value during a measurement, so that callers cannot multiply the work
}

func newMeter(node site.Node, copies func() map[string]host.CopyInfo) *meter {
	return &meter{node: node, copies: copies, turn: make(chan struct{}, 1)}
}

// measure serves an [api.UsageRequest]. It returns when ctx ends, also if a disk hangs.
func (m *meter) measure(ctx context.Context, r api.UsageRequest) (*api.Usage, error) {
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	run := &measurement{node: m.node, items: r.Items, open: m.copies(), seen: map[uint64]bool{}, logs: map[logKey]uint64{}}
	done := make(chan error, 1)
	go func() {
		defer func() { <-m.turn }()
		done <- run.run(ctx, r.OpenOnly)
	}()
	select {
	case err := <-done:
		return &run.Usage, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// measurement is one pass over a data folder.
type measurement struct {
	api.Usage
	node  site.Node
	items string
	open  map[string]host.CopyInfo // by folder
	seen  map[uint64]bool          // inodes with several names, outside of copies
	logs  map[logKey]uint64        // bytes
}

type logKey struct {
	id   events.DirectoryID
	kind api.CopyKind
}

// run measures the whole data folder, or only the open copies. After an error the result has what was measured until then.
func (m *measurement) run(ctx context.Context, openOnly bool) error {
	m.Folder = cmp.Or(m.node.DataID, m.node.Data)
	m.Streams = map[events.DirectoryID]uint64{}
	m.Leftovers = map[string]uint64{}
	m.prepare(ctx)
	if openOnly {
		return m.addCopies(ctx, slices.Sorted(maps.Keys(m.open)))
	}

	paths, bytes, err := diskspace.List(m.node.Data)
	m.OtherBytes += bytes
	for _, path := range paths {
		if err != nil {
			break
		}
		switch path {
		case m.node.ReplicaDir(""):
			err = m.addReplicas(ctx, path)
		case m.node.NATSDir():
			err = m.addLogs(ctx, path, api.CopyJournal, directoryOfStream)
		default:
			err = m.addLogs(ctx, path, api.CopySoftLog, m.directoryOfSoftLog)
		}
	}

	for key, bytes := range m.logs {
		c := api.CopyUsage{ID: key.id, Kind: key.kind, JournalBytes: bytes, UsedBytes: bytes}
		if key.kind == api.CopySoftLog {
			c.Folder = m.relative(m.node.SoftDir(key.id))
		}
		m.Copies = append(m.Copies, c)
	}
	return err
}

// prepare readies a measurement. It waits briefly until primaries have applied their acknowledged writes to their
// files, and records the sizes of the journals. It also adds to m.open the stores that an open copy has replaced but
// still keeps, so that those are measured like open copies.
func (m *measurement) prepare(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	for _, c := range slices.Collect(maps.Values(m.open)) {
		marks := c.Applier.Marks()
		takesWrites := c.Kind == api.CopyPrimary || c.Kind == api.CopyLocal
		if takesWrites && marks.Applied.Position < marks.Logged.Position {
			_ = c.Applier.AwaitApplied(ctx, marks.Logged.Position) // after a timeout, those writes count only in the journal
		}
		if c.Kind != api.CopyStandby {
			m.Streams[c.ID] += c.Journal.Held()
		}
		for _, st := range c.Conflicts.Stores() {
			m.open[st.Folder()] = host.CopyInfo{ID: c.ID, Name: c.Name, Kind: api.CopyKept, Store: st, Conflicts: c.Conflicts}
		}
	}
}

func (m *measurement) relative(path string) string {
	relative, _ := filepath.Rel(m.node.Data, path) // path was joined to it
	return relative
}

// addLogs measures the files below path, which is an entry of the data folder. directoryOf gets a file's path relative
// to the data folder, and returns the directory whose log the file belongs to. The file counts as a log of the given
// kind for that directory, or as other bytes if the result is empty.
func (m *measurement) addLogs(ctx context.Context, path string, kind api.CopyKind, directoryOf func(string) events.DirectoryID) error {
	prefix := len(path) - len(filepath.Base(path))
	return diskspace.Walk(ctx, path, func(f diskspace.File) {
		if f.Inode != 0 && m.seen[f.Inode] {
			return
		}
		m.seen[f.Inode] = true
		m.noteLeftover(f.Path[prefix:], f.Bytes)
		if id := directoryOf(f.Path[prefix:]); id != "" {
			m.logs[logKey{id, kind}] += f.Bytes
		} else {
			m.OtherBytes += f.Bytes
		}
	})
}

// leftover matches the start of a path below the data folder that a repair has moved files to. They may be the only
// copy of some writes, so only an operator deletes them.
var leftover = regexp.MustCompile(`^nats/(aside|damaged|refused|torn)/[^/]+|^replicas/[^/]+\.aside-[^/]+`)

// noteLeftover adds a file's bytes to the leftovers if the file is in a place to which a repair moves files. Only an
// operator deletes such files. path is relative to the data folder.
func (m *measurement) noteLeftover(path string, bytes uint64) {
	if place := leftover.FindString(path); place != "" {
		m.Leftovers[place] += bytes
	}
}

// directoryOfStream returns the ID of the directory that a file of NATS belongs to, or "". It looks for an element of
// the path that is named after one of a directory's streams. Such a name ends with "_" and the ID. In the names of
// files that a repair has moved away, a suffix follows the ID.
func directoryOfStream(path string) events.DirectoryID {
	for name := range strings.SplitSeq(path, "/") {
		if events.TakesWrites(name) || events.IsKept(name) {
			id := name[strings.LastIndexByte(name, '_')+1:]
			return events.DirectoryID(cutAtAny(id, "-."))
		}
	}
	return ""
}

// cutAtAny returns s up to the first of the given characters, or all of s if it has none.
func cutAtAny(s, chars string) string {
	if i := strings.IndexAny(s, chars); i >= 0 {
		return s[:i]
	}
	return s
}

// directoryOfSoftLog returns the directory whose soft log a path below the data folder belongs to; empty if there is none.
func (m *measurement) directoryOfSoftLog(path string) events.DirectoryID {
	below, soft := strings.CutPrefix(path, filepath.Base(m.node.SoftDir(""))+"/")
	if !soft {
		return ""
	}
	return events.DirectoryID(cutAtAny(below, "/."))
}

// addReplicas adds the folder that holds the folders of all copies.
func (m *measurement) addReplicas(ctx context.Context, path string) error {
	copies, bytes, err := diskspace.List(path)
	if err != nil {
		return err
	}
	m.OtherBytes += bytes
	return m.addCopies(ctx, copies)
}

func (m *measurement) addCopies(ctx context.Context, folders []string) error {
	for _, folder := range folders {
		if err := m.addCopy(ctx, folder); err != nil {
			return err
		}
	}
	return nil
}

// addCopy measures the folder of one copy, and adds it to the result. If the copy is open, its bytes are divided by
// use, such as images, snapshots and history. If it is of the directory named in m.items, addCopy also lists what could
// be removed to free space.
func (m *measurement) addCopy(ctx context.Context, folder string) error {
	id, _, _ := strings.Cut(filepath.Base(folder), ".")
	out := api.CopyUsage{ID: events.DirectoryID(id), Kind: api.CopyClosed, Folder: m.relative(folder), Linked: map[uint64]api.Space{}}
	if own := m.node.ReplicaDir(out.ID); folder == store.StagingDir(own) || folder == store.ForkDir(own) {
		out.Kind = api.CopyStaging
	} else if store.IsRefused(filepath.Base(folder)) {
		out.Kind = api.CopyKept
	} else if _, number := store.ParseVaultDir(folder); number != 0 {
		out.Kind = api.CopyVault
	}

	// Only the store of an open copy knows what its layers are used for.
	c, open := m.open[folder]
	var usage store.Usage
	if open {
		var err error
		if c.Name.String() == m.items {
			usage, err = c.Store.UsageAndRemovals(ctx)
		} else {
			usage, err = c.Store.Usage(ctx)
		}
		if err == nil {
			out.Kind = c.Kind
		} else if !errors.Is(err, store.ErrClosed) {
			return err
		}
	}
	layers := map[string]*store.LayerUsage{}
	for i, l := range usage.Layers {
		for _, file := range l.Files {
			layers[file] = &usage.Layers[i]
		}
	}

	own := uint64(0) // in files that no other copy has
	err := diskspace.Walk(ctx, folder, func(f diskspace.File) {
		m.noteLeftover(out.Folder, f.Bytes)
		space := takeUses(f.Bytes, layers[f.Path], out.Kind == api.CopyKept)
		if out.Kind == api.CopyVault { // all of a vault is history
			space.HistoryBytes = space.OtherBytes
			space.OtherBytes = 0
		}
		// Inode is set only for a file with several hard links, which another copy may share. Such a file is listed
		// separately, so that the overview can count it only once.
		if f.Inode != 0 {
			out.Linked[f.Inode] = space
			return
		}
		out.Add(space)
		own += space.UsedBytes - space.TrashBytes
	})
	m.Copies = append(m.Copies, out)
	if open && c.Name.String() == m.items {
		m.addItems(c, usage.Removals, own)
	}
	return err
}

// takeUses divides the allocated bytes of one file by what they are used for: images, snapshots, history or trash. l
// has the bytes per use of the layer that the file belongs to, and is nil for a file of no layer. The bytes are
// deducted from l, because a layer may have several files.
//
// kept is set if the file belongs to a copy that was replaced but not deleted. The images of such a copy are no longer
// the directory's, so everything except its trash counts as other bytes.
func takeUses(allocated uint64, l *store.LayerUsage, kept bool) (space api.Space) {
	take := func(use store.Use) uint64 {
		if l == nil || (kept && use != store.ForTrash) {
			return 0
		}
		bytes := min(allocated, l.Bytes[use])
		allocated -= bytes
		l.Bytes[use] -= bytes
		return bytes
	}

	var parts api.Space
	parts.ImageBytes = take(store.ForImage)
	parts.SnapshotBytes = take(store.ForSnapshot)
	parts.MarkBytes = take(store.ForMark)
	parts.HistoryBytes = parts.MarkBytes + take(store.ForRestorePoint)
	parts.TrashBytes = take(store.ForTrash)
	parts.OtherBytes = allocated
	space.Add(parts)
	return space
}

// addItems lists what an operator could remove from a copy to free space, under the names that commands accept.
// removals are the store's images, snapshots, marks and trashed images, with the bytes that each would free. own is the
// space that only this copy takes, without its trash. Removing the last image of a replaced copy frees that much.
func (m *measurement) addItems(c host.CopyInfo, removals []store.Removal, own uint64) {
	for _, r := range removals {
		item := api.Removable{Kind: api.ItemImage, Name: r.Name, FreesBytes: r.Bytes, Clones: r.Clones}
		switch {
		case r.Use == store.ForTrash:
			item.Kind = api.ItemTrash
			item.Name = host.TrashName(r.Name, r.Removed)
		case c.Kind == api.CopyKept:
			continue
		case c.Kind == api.CopyLocal:
			item.Name = m.localName(c.ID, r.Name)
			if item.Name == "" {
				continue
			}
		case r.Use == store.ForSnapshot:
			item.Kind = api.ItemSnapshot
			item.Name = r.Name + "@" + r.Snapshot
		case r.Use == store.ForMark:
			item.Kind = api.ItemMark
		}
		m.Items = append(m.Items, item)
	}
	names := c.Conflicts.NamesIn(c.Store)
	if len(names) > 1 { // a replaced copy is deleted only with its last image
		own = 0
	}
	for _, name := range names {
		m.Items = append(m.Items, api.Removable{Kind: api.ItemImage, Name: name, FreesBytes: own})
	}
}

// localName returns the name of a local image, or "" if it is not known. content is the name that the image has in the
// local store, which is its id in the primary's store.
func (m *measurement) localName(id events.DirectoryID, content string) string {
	number, err := strconv.ParseUint(content, 10, 32)
	if err != nil {
		return ""
	}
	primary, open := m.open[m.node.ReplicaDir(id)]
	if !open {
		return ""
	}
	image, ok := primary.Store.Image(events.ImageID(number))
	if !ok {
		return ""
	}
	return image.Name()
}
