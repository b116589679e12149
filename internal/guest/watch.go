package guest

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"tidemark/internal/admin"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/status/condition"
)

const (
	roundInterval = time.Second
	// rereadInterval bounds the age of a domain's XML.
	rereadInterval = time.Minute
	// libvirt has a file for each definition, and one for each running domain.
	definitionFolder = "/etc/libvirt/qemu"
	liveFolder       = "/run/libvirt/qemu"
)

// Trouble is something about a guest that needs an operator's attention now.
type Trouble struct {
	Directory, Domain string
	Kind              condition.Name
	// Detail is a short line without commands. The site words the advice; see package overview.
	Detail prose.Text
}

// watched is a domain as a round has seen it. That may be a moment ago, so look again before acting.
type watched struct {
	defined
	// live describes the running domain, or else is the definition.
	live domain

	mark glance
	read time.Time
}

// glance is what is cheap to learn of a domain. While it stays the same, the domain is not read again.
type glance struct {
	run     int32
	paused  bool
	written [2]int64 // when libvirt's files of the definition and of the running domain were last modified
}

func (d watched) trouble(kind condition.Name, detail prose.Text) Trouble {
	return Trouble{Directory: d.live.label().Directory, Domain: d.Name, Kind: kind, Detail: detail}
}

// A duty is one job of the watcher. It gets all domains of the host, which it must not modify, and returns the troubles
// that hold now. It misses the rounds that begin before it has returned, so it leaves slow work on one guest to a
// goroutine. ctx ends with the connection to libvirt.
type duty func(ctx context.Context, host Host, domains []watched) []Trouble

// WatchOptions configure [Watch].
type WatchOptions struct {
	URI string // of this machine's libvirt
	Log *slog.Logger
	// Sites returns the sites to report to.
	Sites func() ([]admin.Config, error)
}

// duties returns the jobs that the watcher runs in each round. It is called only once, so what the jobs remember
// outlasts a restart of libvirt.
func (o WatchOptions) duties() []duty {
	return []duty{
		(&repeater{hook: *localHook(), log: o.Log}).round,
		newResumer(o.Log).round,
		(&errorWatch{log: o.Log}).round,
		(&reloadWatch{now: time.Now}).round,
		(&migrationWatch{log: o.Log}).round,
		(&overlayWatch{hook: *localHook(), log: o.Log}).round,
	}
}

type watcher struct {
	WatchOptions
	duties []duty

	mu       sync.Mutex
	troubles [][]Trouble // of each duty
}

// Watch looks after the guests of this machine until ctx ends. While libvirt cannot be reached, it keeps trying to
// connect.
func Watch(ctx context.Context, o WatchOptions) {
	w := &watcher{WatchOptions: o}
	gateways := &locator{ask: askGateway}
	reports := &reporter{log: o.Log, troubles: w.allTroubles, place: gateways.place}
	w.duties = append(o.duties(), gateways.round, reports.observe)
	w.troubles = make([][]Trouble, len(w.duties))
	go reports.run(ctx, o.Sites)
	go noteDomains(ctx, o.Log)

	var failure lastFailure
	for {
		err := w.follow(ctx)
		if !wait.Sleep(ctx, roundInterval) {
			return
		}
		if failure.isNew(err) {
			o.Log.Warn("waiting for libvirt", "error", err)
		}
	}
}

func (w *watcher) allTroubles() []Trouble {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Concat(w.troubles...)
}

// follow connects to libvirt, and then lists the host's domains every [roundInterval] and hands them to each of the
// watcher's jobs (duties). It returns when the connection fails or ctx ends.
func (w *watcher) follow(ctx context.Context) error {
	conn, err := hypervisor.Connect(ctx, w.URI)
	if err != nil {
		return err
	}
	defer conn.Close()
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	host := Host{Conn: conn}
	busy := make([]sync.Mutex, len(w.duties))
	var last []watched
	for {
		domains, err := host.survey(ctx, last)
		if err != nil {
			return err
		}
		for i, do := range w.duties {
			if !busy[i].TryLock() { // the duty is still in an earlier round
				continue
			}
			running.Go(func() {
				defer busy[i].Unlock()
				found := do(ctx, host, domains)
				if ctx.Err() == nil {
					w.note(i, found)
				}
			})
		}
		last = domains
		if !wait.Sleep(ctx, roundInterval) {
			return ctx.Err()
		}
	}
}

// note stores the problems that one of the watcher's jobs has just found, in place of that job's earlier findings, and
// logs the problems that are new. duty is the job's index.
func (w *watcher) note(duty int, found []Trouble) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range found {
		same := func(old Trouble) bool { return old.Domain == t.Domain && old.Kind == t.Kind }
		if !slices.ContainsFunc(w.troubles[duty], same) {
			w.Log.Warn("a guest needs attention", "domain", t.Domain, "condition", t.Kind, "detail", t.Detail)
		}
	}
	w.troubles[duty] = found
}

// survey returns the host's domains, in the order of their names. last is the previous result. A domain is read again
// only after [rereadInterval], or if its qemu process, its paused state or one of libvirt's files about it has changed.
// So while nothing changes, a survey costs two calls of libvirt.
func (h Host) survey(ctx context.Context, last []watched) (all []watched, _ error) {
	handles, err := h.Conn.Domains(ctx)
	if err != nil {
		return nil, err
	}
	paused, err := h.Conn.PausedUUIDs(ctx)
	if err != nil {
		return nil, err
	}
	for _, handle := range handles {
		uuid := handle.UUID()
		mark := glance{run: handle.Run(), paused: slices.Contains(paused, uuid)}
		for i, folder := range []string{definitionFolder, liveFolder} {
			if file, err := os.Stat(folder + "/" + handle.Name() + ".xml"); err == nil {
				mark.written[i] = file.ModTime().UnixNano()
			}
		}

		i := slices.IndexFunc(last, func(d watched) bool { return d.UUID == uuid })
		if i >= 0 && last[i].mark == mark && time.Since(last[i].read) < rereadInterval {
			all = append(all, last[i])
			continue
		}
		switch d, err := readWatched(ctx, handle, mark); {
		case err == nil:
			all = append(all, d)
		case !errors.Is(err, hypervisor.ErrNotFound):
			return nil, err
		}
	}
	return all, nil
}

// readWatched reads a domain's state and definition, and its live XML if it is active. mark holds the cheap signs of a
// change that survey has just collected, such as the times of libvirt's files. It is kept in the result, for the next
// survey to compare.
func readWatched(ctx context.Context, handle *hypervisor.Domain, mark glance) (d watched, err error) {
	if d.defined, err = inspect(ctx, handle); err != nil {
		return d, err
	}
	d.live = d.domain
	d.mark = mark
	d.read = time.Now()
	d.mark.paused = d.state == hypervisor.Paused // the state may have changed since survey listed the paused domains
	if d.state.Active() {
		d.live, err = describe(ctx, handle, hypervisor.Live)
	}
	return d, err
}
