package streamrepair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// Plan is what becomes of a site's streams.
type Plan struct {
	// Restored says what is made anew, and Lost what cannot be: a line each.
	Restored, Lost []string
	refills        []refilled
	aside          []string // folders of copies to be made anew from their journals
}

// Empty reports whether there is nothing to do.
func (p *Plan) Empty() bool { return len(p.refills) == 0 && len(p.aside) == 0 }

// Site plans how all streams of a site are made anew that are damaged or missing. data is its
// data folder. Nothing is changed; no server may run on the folder.
func Site(ctx context.Context, cfg natsd.Config, data string) (*Plan, error) {
	var plan *Plan
	err := alone(cfg, func(b *bus.Bus) error {
		s, err := lookAround(ctx, b, data)
		if err != nil {
			return err
		}
		plan, err = s.plan(func(d *directory) (events.Mark, error) { return journalBegin(ctx, b, d) }, now())
		return err
	})
	return plan, err
}

// Restless makes anew what is damaged of the streams that can be mended without asking anybody;
// see the package comment. No server may run on the folder.
func Restless(ctx context.Context, cfg natsd.Config, damaged []string) error {
	if lasting := Lasting(damaged); len(lasting) > 0 {
		return fault.New(fault.Corrupt, "messages of %s cannot be read", list(lasting))
	}
	s := &survey{streams: map[string]left{}}
	var plan *Plan
	err := alone(cfg, func(b *bus.Bus) error {
		for _, stream := range events.SiteStreams() {
			l, err := read(ctx, b, stream)
			if err != nil {
				return err
			}
			l.absent = false // it is made as it always was
			s.streams[stream.Name] = l
		}
		var err error
		plan, err = s.restless(&Plan{}, s.directories(), func(d *directory) (events.Mark, error) { return journalBegin(ctx, b, d) }, now())
		return err
	})
	if err != nil || plan.Empty() {
		return err
	}
	return plan.CarryOut(ctx, cfg)
}

// CarryOut puts the new streams in the places of the old ones, which are kept. A crash leaves the
// old ones, or what the next start goes on with.
func (p *Plan) CarryOut(ctx context.Context, cfg natsd.Config) error {
	for _, folder := range p.aside {
		if err := os.Rename(folder, folder+asideSuffix+strconv.FormatInt(time.Now().Unix(), 10)); err != nil {
			return fmt.Errorf("put a copy aside: %w", err)
		}
	}
	if len(p.refills) == 0 {
		return nil
	}
	return natsd.Replace(ctx, cfg, func(ctx context.Context, s *natsd.Server) error {
		b, err := connect(s, cfg.Log)
		if err != nil {
			return err
		}
		defer b.Close()
		for _, r := range p.refills {
			if err := b.Refill(ctx, r.Stream, r.first, r.messages); err != nil {
				return err
			}
		}
		return nil
	})
}

// alone runs f with a store that nobody else reaches: an empty one where there is none, so that
// none is made.
func alone(cfg natsd.Config, f func(*bus.Bus) error) error {
	if _, err := os.Stat(cfg.Dir); errors.Is(err, fs.ErrNotExist) {
		if cfg.Dir, err = os.MkdirTemp("", "tidemark-mend-"); err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(cfg.Dir) }() // a temporary folder: best effort
	}
	if err := natsd.Settle(cfg); err != nil {
		return err
	}
	s, err := natsd.Alone(cfg)
	if err != nil {
		return err
	}
	defer s.Stop()
	b, err := connect(s, cfg.Log)
	if err != nil {
		return err
	}
	defer b.Close()
	err = f(b)
	return cmp.Or(s.ReadFailure(), err)
}

func connect(s *natsd.Server, log *slog.Logger) (*bus.Bus, error) {
	return bus.Connect(bus.Config{Name: "tidemark mend", Syncer: s, Log: log, Options: []nats.Option{s.InProcess()}})
}

// plan decides about all streams.
func (s *survey) plan(begin func(*directory) (events.Mark, error), now events.Instant) (*Plan, error) {
	p := &Plan{}
	s.planCopies(p)
	var unlogged []string
	for _, w := range s.known() {
		if w.unlogged {
			unlogged = append(unlogged, w.name.String())
		}
	}
	if len(unlogged) > 0 {
		p.lose("the journals of %s: each copy goes on from its last checkpoint after `tidemark journal reset` at a primary, `tidemark mirror resync` at a replica", list(unlogged))
	}
	directories := s.directories()
	who := s.identity()
	if who.UUID == "" {
		return nil, fault.New(fault.NotFound, "nothing here says which site this was: neither site.json in the data folder nor the stream %s", events.StreamPools)
	}
	if s.lacksDirectories() {
		l := s.streams[events.StreamDirectories]
		r, err := l.refill(s.directoryFacts(p, who.UUID, now)...)
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
		l.messages = r.messages // as it will be
		directories = l.directories()
	}
	if s.lacksPools() {
		p.restore("site %s (%s), number %d", who.Name, who.UUID, who.Number)
		r, err := s.streams[events.StreamPools].refill(s.poolFacts(p, &events.SiteNumbered{Site: who.UUID, Name: who.Name, Number: who.Number, At: now}, now)...)
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
	}
	return s.restless(p, directories, begin, now)
}

// asideSuffix is in the name of a copy's folder that was put aside, before the time.
const asideSuffix = ".aside-"

// planCopies decides about copies whose metadata are damaged or missing. One that this site owns
// can be made anew from its journal alone, if that is whole: it is put aside for that.
func (s *survey) planCopies(p *Plan) {
	who := s.identity().UUID
	for _, c := range s.broken {
		w := s.witness(c.id)
		switch {
		case w.name.Path != "" && w.role(who) == events.Master && c.whole:
			p.aside = append(p.aside, c.folder)
			p.restore("the copy of %s, from its journal, when the site starts; the old one is kept in %s%sTIME", w.name, c.folder, asideSuffix)
		case w.name.Path != "" && w.role(who) == events.Slave:
			p.lose("the copy of %s: `%s` makes it anew when the site runs", w.name, hints.Command("mirror", "resync", w.name.String()))
		default:
			p.lose("a copy that only a backup of its metadata or a replica at another site can bring back: %v", c.cause)
		}
	}
}

// lacksDirectories reports whether DIRECTORIES must be made anew.
func (s *survey) lacksDirectories() bool {
	l := s.streams[events.StreamDirectories]
	return l.damaged || l.absent || len(l.messages) == 0 && len(s.known()) > 0
}

// lacksPools reports whether POOLS must be made anew.
func (s *survey) lacksPools() bool {
	l, named := s.streams[events.StreamPools], false
	l.facts(func(fact events.Fact) {
		_, ok := fact.(*events.SiteNumbered)
		named = named || ok
	})
	return l.damaged || l.absent || !named
}

func (p *Plan) restore(format string, args ...any) {
	p.Restored = append(p.Restored, fmt.Sprintf(format, args...))
}

func (p *Plan) lose(format string, args ...any) {
	p.Lost = append(p.Lost, fmt.Sprintf(format, args...))
}

// restless plans the streams that nobody need be asked about.
func (s *survey) restless(p *Plan, directories map[events.DirectoryID]*directory, begin func(*directory) (events.Mark, error), now events.Instant) (*Plan, error) {
	for _, stream := range events.SiteStreams() {
		l := s.streams[stream.Name]
		if !l.damaged && !l.absent || len(Lasting([]string{l.Name})) > 0 {
			continue
		}
		var r refilled
		var err error
		switch l.Name {
		case events.StreamNotifications:
			r, err = refillNotifications(l, directories, now)
		case events.StreamPositions:
			r, err = refillPositions(l, directories, s.peers(), begin, now)
		default:
			r, err = l.refill()
		}
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
		if l.damaged {
			p.restore("stream %s, but for %d messages that cannot be read", l.Name, l.missing())
		}
	}
	return p, nil
}

// peers returns the UUIDs of the sites that were ever a peer, by name.
func (s *survey) peers() map[string]string {
	peers := map[string]string{}
	s.streams[events.StreamPools].facts(func(fact events.Fact) {
		if f, ok := fact.(*events.PeerAdded); ok {
			peers[f.Site] = f.Peer
		}
	})
	return peers
}

// directoryFacts returns what DIRECTORIES must say besides what can be read in it: each directory
// that there is a copy or a journal of, in the role of its last tag, above every epoch.
func (s *survey) directoryFacts(p *Plan, site string, now events.Instant) []events.Fact {
	l := s.streams[events.StreamDirectories]
	p.lose("%s of stream %s: settings of replicas (delay, target RPO, limit) and of copies (cluster set), resyncs and removals that were asked for", l.howMuch(), l.Name)
	directories := s.directories()
	taken := map[events.DirectoryName]bool{}
	for _, d := range staying(directories) {
		taken[d.name] = true
	}
	var facts []events.Fact
	for _, w := range s.known() {
		role, id, pool, path := w.role(site), w.id, w.name.Pool, w.name.Path
		d := directories[id]
		switch {
		case d != nil && d.forgotten:
			continue
		case d == nil && (w.tag == nil && !w.owned || taken[w.name]):
			p.lose("directory %s (%s): nothing but its name is left, or another one has that", w.name, id)
			continue
		case d == nil && role == events.Master:
			facts = append(facts, &events.DirectoryCreated{Directory: id, Pool: pool, Path: path, At: now, ClonedFrom: w.clonedFrom})
		case d == nil:
			facts = append(facts, &events.DirectoryTracked{Directory: id, Pool: pool, Path: path, History: w.history, At: now})
		case d.role != role && w.tag != nil:
			facts = append(facts, &events.RoleChangeRefused{
				Directory: id, Pool: pool, Role: role, Operation: nobody, Code: string(fault.Corrupt), Message: "the role is that of the last tag: what was asked for is lost", At: now,
			})
		default:
			role = d.role
		}
		taken[w.name] = true
		facts = append(facts, &events.DirectoryMapped{Directory: id, Pool: pool, Node: s.nodeOf(w, site), Role: role, Epoch: w.epoch + 1, At: now})
		p.restore("directory %s as a %s", w.name, overview.RoleName(role))
	}
	return facts
}

// nodeOf returns where the newest copy of a directory is, as far as is known; empty: policy
// places it.
func (s *survey) nodeOf(w *witness, site string) string {
	if w.node == "" && w.tag != nil && w.tag.Site == site {
		return w.tag.Node
	}
	return w.node
}

// howMuch says how much of a stream is gone.
func (l left) howMuch() string {
	switch {
	case l.last < l.first:
		return "all"
	case l.missing() == 0:
		return "the end"
	}
	return fmt.Sprintf("%d of %d messages", l.missing(), l.last+1-l.first)
}

// poolFacts returns what POOLS must say besides what can be read in it: who the site is, and each
// pool that has a directory. What was said of a pool whose beginning is lost is said again.
func (s *survey) poolFacts(p *Plan, who *events.SiteNumbered, now events.Instant) []events.Fact {
	l := s.streams[events.StreamPools]
	p.lose("%s of stream %s: peers, tokens, mirroring and placement that were set there, and whether peers or tokens were taken back", l.howMuch(), l.Name)
	facts := []events.Fact{who}
	there, said := map[string]bool{}, map[string][]events.Fact{}
	l.facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.PoolCreated:
			there[f.Pool] = true
		case *events.PoolRemoved:
			there[f.Pool] = false
		default:
			if pool := poolOf(fact); pool != "" {
				said[pool] = append(said[pool], fact)
			}
		}
	})
	var pools []string
	for _, w := range s.known() {
		pools = append(pools, w.name.Pool)
	}
	slices.Sort(pools)
	for _, pool := range slices.Compact(pools) {
		if there[pool] {
			continue
		}
		facts = append(append(facts, &events.PoolCreated{Pool: pool, At: now}), said[pool]...)
		p.restore("pool %s, with %s", pool, cmp.Or(map[bool]string{true: "what can still be read of its settings"}[len(said[pool]) > 0], "no peers"))
	}
	for name := range s.peers() {
		p.restore("peer %s, unless it had been removed: see `tidemark mirror peer list`", name)
	}
	return facts
}

// poolOf returns which pool a fact is about.
func poolOf(fact events.Fact) string {
	switch f := fact.(type) {
	case *events.MirrorEnabled:
		return f.Pool
	case *events.MirrorDisabled:
		return f.Pool
	case *events.TokenCreated:
		return f.Pool
	case *events.PeerAdded:
		return f.Pool
	case *events.PeerRemoved:
		return f.Pool
	}
	return ""
}
