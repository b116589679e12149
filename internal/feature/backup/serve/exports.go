package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/nbd"
)

const (
	latest = "latest"
	// aheadShare is the part of the cache that one stream may read ahead.
	aheadShare = 4
	// pinnedStartTimeout is how long a start waits for the repository while guests may be waiting for the scratch folder.
	pinnedStartTimeout = 3 * time.Second
)

// Config configures [Exports].
type Config struct {
	// Connect returns the repository. It is called before each use.
	Connect func(context.Context) (Repository, error)
	// ParseMoment parses what follows the @ of an export, unless that is an ID. It returns zero for the latest.
	ParseMoment func(string) (events.Instant, error)
	From        string // as in [choice.Query]
	CacheBytes  uint64
	Log         *slog.Logger

	// Scratch is the folder for writes. Without it the exports are read-only, and the other fields unused.
	Scratch string
	FS      vfs.FS
	Free    func(folder string) (free, total uint64, err error)
}

// Exports implements [nbd.Exports]. Its names are POOL/DIR/IMAGE@latest, @ID and @TIME.
type Exports struct {
	cfg         Config
	objects     *objects
	fingerprint string // of the repository that the scratch folder belongs to, or ""
	fetch       func(*moment)
	stop        func()

	mu   sync.Mutex // before that of a moment
	open map[string]*shared
}

// shared is a moment with the number of its sessions. A guest opens its disks one by one, and a client may use several
// connections, so a name keeps its meaning while it has a session.
type shared struct {
	*moment
	sessions int
}

// Open locks the scratch folder and checks the repository. An unreachable repository is no error if the scratch folder
// has saved writes to a backup, because the folder may then have all data that guests need.
func Open(ctx context.Context, cfg Config) (_ *Exports, err error) {
	e := &Exports{cfg: cfg, open: map[string]*shared{}}
	e.objects = &objects{connect: e.connect, cache: newCache(cfg.CacheBytes), log: cfg.Log, inFlight: semaphore.NewWeighted(inFlightBytes)}
	if cfg.Scratch != "" {
		if e.objects.scratch, err = openScratch(cfg.FS, cfg.Scratch); err != nil {
			return nil, err
		}
	}

	var fetching sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	f := fetcher{objects: e.objects, free: cfg.Free, log: cfg.Log, turn: semaphore.NewWeighted(1)}
	e.fetch = func(m *moment) { fetching.Go(func() { f.run(ctx, m) }) }
	e.stop = func() {
		cancel()
		fetching.Wait()
	}
	if err := e.start(ctx); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return e, nil
}

// start connects to the repository, and reopens the backups that the scratch folder has pins for. A pin is a file that
// ties a directory's saved writes to one backup of one repository. If there are pins, an unreachable repository is no
// error, because the scratch folder may have all data that guests need. A different repository is always an error.
func (e *Exports) start(ctx context.Context) (err error) {
	var pins []pin
	if e.objects.scratch != nil {
		if pins, err = e.objects.scratch.pins(); err != nil {
			return err
		}
	}
	if len(pins) > 0 {
		e.fingerprint = pins[0].Repository
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, pinnedStartTimeout)
		defer cancel()
	}

	switch from, err := e.connect(ctx); {
	case err == nil:
		e.fingerprint = from.Fingerprint()
	case len(pins) == 0 || errors.Is(err, errOtherRepository):
		return err
	default:
		e.cfg.Log.Warn("the repository cannot be opened: reads wait unless the scratch folder has their data", "error", err)
	}

	for _, p := range pins {
		m := newMoment(p, e.objects, e.fetch)
		if err := m.open(); err != nil {
			return fmt.Errorf("the writes to %s: %w", p.Backup.Directory, err)
		}
		e.open[p.Backup.Directory] = &shared{moment: m}
	}
	return nil
}

var errOtherRepository = errors.New("the file describes another repository than the one that this server or its scratch folder began with")

func (e *Exports) connect(ctx context.Context) (Repository, error) {
	from, err := e.cfg.Connect(ctx)
	if err == nil && e.fingerprint != "" && from.Fingerprint() != e.fingerprint {
		err = fault.New(fault.Usage, "%w", errOtherRepository)
	}
	return from, err
}

// Close makes all writes durable. No session may be open.
func (e *Exports) Close() (err error) {
	e.stop()
	for _, m := range e.open {
		err = errors.Join(err, m.close())
	}
	if s := e.objects.scratch; s != nil {
		err = errors.Join(err, s.lock.Close())
	}
	return err
}

// List implements [nbd.Exports]. It returns the exports of one backup per directory. That is the backup to which the
// directory's writes in the scratch folder belong (its pinned backup), or else the latest backup.
func (e *Exports) List(ctx context.Context) (names []string, _ error) {
	from, err := e.connect(ctx)
	if err != nil {
		return nil, err
	}
	skipAll := func(repo.Listed) bool { return true } // so that no moment is chosen and opened
	all, err := from.List(ctx, "", choice.Query{}.Chooser(skipAll))
	for _, l := range choice.Unnamed(all, choice.Query{}) {
		e.cfg.Log.Warn("a directory is not listed", "backup", l.ID, "error", l.WhyUnreadable())
	}
	byDirectory := map[string][]string{}
	for _, directory := range choice.Directories(all) {
		if b, err := choice.Latest(all, directory, choice.Query{From: e.cfg.From}); err == nil {
			byDirectory[directory] = exportsOf(b, latest)
		} else if fault.CodeOf(err) != fault.NotFound {
			e.cfg.Log.Warn("a directory is not listed", "error", err)
		}
	}

	// A backup that is pinned, or was opened as "latest", is listed instead of the repository's latest backup.
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, m := range e.open {
		if b := m.backup; m.answersTo(latest) {
			byDirectory[b.Directory] = exportsOf(b, latest)
		} else if m.isPinned() {
			byDirectory[b.Directory] = exportsOf(b, b.ID)
		}
	}
	names = slices.Concat(slices.Collect(maps.Values(byDirectory))...)
	slices.Sort(names)
	return names, err
}

// exportsOf returns the names of the exports of a backup's images, each with a selector after its @.
func exportsOf(b repo.Backup, selector string) (names []string) {
	for _, image := range b.Images {
		for _, name := range image.Names {
			names = append(names, strings.TrimSuffix(b.Directory, "/")+"/"+name+"@"+selector)
		}
	}
	return names
}

// Open implements [nbd.Exports].
func (e *Exports) Open(ctx context.Context, export string) (nbd.Device, error) {
	d, err := e.openDevice(ctx, export)
	if err != nil {
		e.cfg.Log.Warn("an export was refused", "export", export, "error", err) // libnbd does not show the reason to its user
		return nil, err
	}
	return d, nil
}

// openDevice opens the export POOL/DIR/IMAGE@SELECTOR for one NBD session. The selector is "latest", a backup's ID, or
// a time. The device is writable only if the server has a scratch folder.
func (e *Exports) openDevice(ctx context.Context, export string) (*device, error) {
	path, selector, _ := strings.Cut(export, "@")
	name, err := events.ParseImage(path)
	if err != nil || selector == "" {
		return nil, fault.New(fault.NotFound, "there is no export %.200q: write POOL/DIR/IMAGE@latest, @ID or @TIME", export)
	}
	m, release, err := e.acquire(ctx, name.DirectoryName.String(), selector)
	if err != nil {
		return nil, err
	}
	b := m.backup
	i := slices.IndexFunc(b.Images, func(image repo.Image) bool { return slices.Contains(image.Names, name.Image) })
	if i < 0 {
		release()
		return nil, fault.New(fault.NotFound, "backup %s has no image %q; it has %.300s",
			b.ID, name.Image, strings.Join(exportsOf(b, selector), ", "))
	}

	d := &device{
		moment: m, index: i, release: release, log: e.cfg.Log.With("export", export), logging: rate.Sometimes{Interval: time.Second},
	}
	d.info = nbd.Info{
		Name: export, Size: b.Images[i].Size, ReadOnly: m.scratch == nil,
		Description: fmt.Sprintf("backup %s of %s by site %.255s", b.ID, b.Time.Time().Format(time.RFC3339), b.Site),
	}
	d.ctx, d.abandon = context.WithCancel(context.WithoutCancel(ctx))
	aheadBytes := min(inFlightBytes/2, e.cfg.CacheBytes/aheadShare)
	d.ahead.most = min(requestsMax/2, aheadBytes/m.images[i].chunkBytes)
	d.reading.SetLimit(requestsMax)
	return d, nil
}

// acquire returns the open backup of a directory that a selector names, and counts one more session on it until release
// is called. The selector is the text after the @ of an export: "latest", an ID or a time. With a scratch folder for
// writes, only one backup of a directory can be open.
func (e *Exports) acquire(ctx context.Context, directory, selector string) (_ *moment, release func(), _ error) {
	key := directory
	if e.objects.scratch == nil {
		key += "@" + selector
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if m := e.open[key]; m == nil || !m.answersTo(selector) {
		e.mu.Unlock() // resolve waits for the repository
		p, err := e.resolve(ctx, directory, selector)
		e.mu.Lock()
		if err == nil {
			err = e.admit(key, selector, p)
		}
		if err != nil {
			return nil, nil, err
		}
	}

	m := e.open[key]
	m.sessions++
	release = func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		m.sessions--
		if m.sessions == 0 && !m.isPinned() {
			delete(e.open, key)
		}
	}
	return m.moment, release, nil
}

// admit makes sure that e.open[key] serves a selector, the text after the @ of an export. p describes the backup that
// the selector was resolved to. admit opens that backup if nothing is open under the key, and fails if a different
// backup is open there. The caller holds e.mu.
func (e *Exports) admit(key, selector string, p pin) error {
	switch m := e.open[key]; {
	case m == nil:
		e.open[key] = &shared{moment: newMoment(p, e.objects, e.fetch)}
	case m.answersTo(selector): // another session was faster
	case m.backup.ID == p.Backup.ID:
		return m.addSelector(selector)
	default:
		return fault.New(fault.Exists,
			"the scratch folder has %s at backup %s, and @%s is backup %s: serve that with another scratch folder, or without one",
			m.backup.Directory, m.backup.ID, selector, p.Backup.ID)
	}
	return nil
}

// resolve finds the backup of a directory that a selector means now. The selector is "latest", a backup's ID, or a
// time. The result has everything that is needed to serve that backup. resolve fails if a lost segment of a continuous
// backup may hide a later match.
func (e *Exports) resolve(ctx context.Context, directory, selector string) (pin, error) {
	from, err := e.connect(ctx)
	if err != nil {
		return pin{}, err
	}
	p := pin{Format: pinFormat, Repository: e.fingerprint, ChunkBytes: from.ChunkBytes(), Selectors: []string{selector}}
	if repo.IsID(selector) {
		p.Backup, err = from.Get(ctx, selector)
		if err == nil && p.Backup.Directory != directory {
			err = fault.New(fault.NotFound, "backup %s is of %s, and not of %s", selector, p.Backup.Directory, directory)
		}
		return p, err
	}

	until, err := e.cfg.ParseMoment(selector)
	if err != nil {
		return p, fault.New(fault.NotFound, "%.80q is neither a backup's ID nor a moment: %w", selector, err)
	}
	q := choice.Query{Until: until, From: e.cfg.From}
	chooser := q.Chooser(nil)
	chooser.Reads = true
	all, err := from.List(ctx, directory, chooser)
	if err == nil {
		p.Backup, err = choice.Latest(all, directory, q)
	}

	b := p.Backup
	switch {
	case b.IsMoment() && b.Images[0].Overlay == nil:
		// chooser.Reads has asked for the overlays of the chosen moment. Without them, its images would read as zeroes.
		return p, fault.New(fault.Internal, "the segments of the chosen moment were not read: open it as @%s", b.ID)
	case b.Gap != "":
		return p, fault.New(fault.Corrupt, "the continuous backup of %s has a gap: open the last moment before it as @%s: %s",
			directory, b.ID, b.Gap)
	case b.Disorder != "":
		e.cfg.Log.Warn("the clocks disagreed, so the order of positions has chosen a backup",
			"directory", directory, "backup", b.ID, "doubt", b.Disorder)
	}
	return p, err
}
