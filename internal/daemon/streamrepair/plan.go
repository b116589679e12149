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
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// Plan is a planned repair of a site's streams.
type Plan struct {
	// Restored describes what is rebuilt, and Lost what cannot be, in one line of text for each item.
	Restored []string
	Lost     []prose.Text
	refills  []rebuiltStream
	moveAway []string // folders of copies to move away, so that they are rebuilt from their journals
}

// Empty reports whether there is nothing to do.
func (p *Plan) Empty() bool { return len(p.refills) == 0 && len(p.moveAway) == 0 }

// PlanRepair plans the repair of all damaged or missing streams of a site. data is its data folder. It changes nothing. No
// server may be running on the folder.
func PlanRepair(ctx context.Context, cfg natsd.Config, data string) (*Plan, error) {
	var plan *Plan
	err := withPrivateServer(cfg, func(b *bus.Bus) error {
		s, err := takeSurvey(ctx, b, data)
		if err != nil {
			return err
		}
		begin := func(d *directory) (events.Mark, error) { return journalBegin(ctx, b, d) }
		plan, err = s.plan(begin, now())
		return err
	})
	return plan, err
}

// RepairAutomatically rebuilds the damaged control streams that need no operator's decision, which are all except POOLS
// and DIRECTORIES. It fails without changing anything if the list damaged names one of those two. No NATS server may be
// running on the folder cfg.Dir.
func RepairAutomatically(ctx context.Context, cfg natsd.Config, damaged []string) error {
	if manual := NeedOperator(damaged); len(manual) > 0 {
		return fault.New(fault.Corrupt, "messages of %s cannot be read", joinNames(manual))
	}
	s := &survey{streams: map[string]remnant{}}
	var plan *Plan
	err := withPrivateServer(cfg, func(b *bus.Bus) error {
		for _, stream := range events.SiteStreams() {
			rem, err := readRemnant(ctx, b, stream)
			if err != nil {
				return err
			}
			rem.absent = false // a missing stream is created at startup as usual
			s.streams[stream.Name] = rem
		}
		begin := func(d *directory) (events.Mark, error) { return journalBegin(ctx, b, d) }
		var err error
		plan, err = s.planAutomatic(&Plan{}, s.directories(), begin, now())
		return err
	})
	if err != nil || plan.Empty() {
		return err
	}
	return plan.Execute(ctx, cfg)
}

// Execute carries out a repair. It renames the folders of the broken copies that are to be rebuilt from their journals,
// and replaces the damaged streams by the rebuilt ones. The old streams are kept in another folder. A crash leaves
// either the old streams in place, or a replacement that the next start completes.
func (p *Plan) Execute(ctx context.Context, cfg natsd.Config) error {
	for _, folder := range p.moveAway {
		movedTo := folder + movedSuffix + strconv.FormatInt(time.Now().Unix(), 10)
		if err := os.Rename(folder, movedTo); err != nil {
			return fmt.Errorf("move a copy away: %w", err)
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

// withPrivateServer runs f with a NATS server on cfg.Dir that no other client can reach. If that folder does not exist,
// it uses a temporary one rather than create it.
func withPrivateServer(cfg natsd.Config, f func(*bus.Bus) error) error {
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

// plan returns the plan for repairing all damaged control streams and copies of the site, from what the survey found to
// be still readable. The plan also lists what cannot be recovered. begin returns where a directory's journal starts.
func (s *survey) plan(begin func(*directory) (events.Mark, error), now events.Instant) (*Plan, error) {
	p := &Plan{}
	s.planCopies(p)
	var unlogged []string
	for _, e := range s.known() {
		if e.unlogged {
			unlogged = append(unlogged, e.name.String())
		}
	}
	if len(unlogged) > 0 {
		p.addLost("the journals of %s: each copy goes on from its last checkpoint after `tidemark journal reset` at a primary, `tidemark mirror resync` at a replica",
			joinNames(unlogged))
	}

	directories := s.directories()
	self := s.identity()
	if self.UUID == "" {
		return nil, fault.New(fault.NotFound,
			"nothing here says which site this was: neither site.json in the data folder nor the stream %s", events.StreamPools)
	}

	if s.directoriesNeedRepair() {
		rem := s.streams[events.StreamDirectories]
		rem.unpack()
		r, err := rem.refill(s.directoryFacts(p, self.UUID, now)...)
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
		rem.messages = r.messages // as they will be after the repair
		rem.unpack()
		directories = rem.directories()
	}

	if s.poolsNeedRepair() {
		p.addRestored("site %s (%s), number %d", self.Name, self.UUID, self.Number)
		identity := &events.SiteNumbered{Site: self.UUID, Name: self.Name, Number: self.Number, At: now, Compacted: s.compacted()}
		r, err := s.streams[events.StreamPools].refill(s.poolFacts(p, identity, now)...)
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
	}
	return s.planAutomatic(p, directories, begin, now)
}

// movedSuffix, followed by the time, is appended to the name of a copy's folder that is moved away.
const movedSuffix = ".aside-"

// planCopies adds the copies whose metadata is damaged or missing to p. A primary's copy can be rebuilt from its
// journal alone, if the journal has the whole history. The broken copy is then moved away.
func (s *survey) planCopies(p *Plan) {
	self := s.identity().UUID
	for _, c := range s.broken {
		e := s.evidenceFor(c.id)
		switch {
		case e.name.Path != "" && e.role(self) == events.Master && c.whole:
			p.moveAway = append(p.moveAway, c.folder)
			p.addRestored("the copy of %s, from its journal, when the site starts; the old one is kept in %s%sTIME",
				e.name, c.folder, movedSuffix)
		case e.name.Path != "" && e.role(self) == events.Slave:
			p.addLost("the copy of %s: `%s` rebuilds it when the site runs", e.name, hints.Command("mirror", "resync", e.name.String()))
		default:
			p.addLost("a copy that only a backup of its metadata or a replica at another site can bring back: %v", c.cause)
		}
	}
}

// directoriesNeedRepair reports whether DIRECTORIES must be rebuilt.
func (s *survey) directoriesNeedRepair() bool {
	rem := s.streams[events.StreamDirectories]
	return rem.damaged || rem.absent || (len(rem.messages) == 0 && len(s.known()) > 0)
}

// poolsNeedRepair reports whether POOLS must be rebuilt.
func (s *survey) poolsNeedRepair() bool {
	rem := s.streams[events.StreamPools]
	named := false
	rem.facts(func(fact events.Fact) {
		_, ok := fact.(*events.SiteNumbered)
		named = named || ok
	})
	return rem.damaged || rem.absent || !named
}

func (p *Plan) addRestored(format string, args ...any) {
	p.Restored = append(p.Restored, fmt.Sprintf(format, args...))
}

func (p *Plan) addLost(format string, args ...any) {
	p.Lost = append(p.Lost, prose.Sprintf(format, args...))
}

// planAutomatic adds to p the rebuilding of each damaged or missing control stream that needs no operator's decision,
// and returns p. Those are all streams except POOLS and DIRECTORIES. begin returns where a directory's journal starts.
func (s *survey) planAutomatic(
	p *Plan, directories map[events.DirectoryID]*directory, begin func(*directory) (events.Mark, error), now events.Instant,
) (*Plan, error) {
	for _, stream := range events.SiteStreams() {
		rem := s.streams[stream.Name]
		intact := !rem.damaged && !rem.absent
		needsOperator := len(NeedOperator([]string{rem.Name})) > 0
		if intact || needsOperator {
			continue
		}
		var r rebuiltStream
		var err error
		switch rem.Name {
		case events.StreamNotifications:
			r, err = refillNotifications(rem, directories, now)
		case events.StreamPositions:
			r, err = refillPositions(rem, directories, s.peers(), begin, now)
		default:
			r, err = rem.refill()
		}
		if err != nil {
			return nil, err
		}
		p.refills = append(p.refills, r)
		if rem.damaged {
			p.addRestored("stream %s, but for %d messages that cannot be read", rem.Name, rem.missingCount())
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

// directoryFacts returns the facts to append to the readable part of a damaged stream DIRECTORIES. They restore each
// directory that has a copy or a journal, with the role that its last tag implies. They also assign the directory
// again, with an epoch above every known one. site is this site's UUID. What is restored and what is lost is noted in
// p.
func (s *survey) directoryFacts(p *Plan, site string, now events.Instant) []events.Fact {
	rem := s.streams[events.StreamDirectories]
	p.addLost("%s of stream %s: settings of replicas (delay, target RPO, limit) and of copies (cluster set), resyncs and removals that were asked for",
		rem.describeLoss(), rem.Name)
	directories := s.directories()
	taken := map[events.DirectoryName]bool{}
	for _, d := range existing(directories) {
		taken[d.name] = true
	}

	var facts []events.Fact
	for _, e := range s.known() {
		role := e.role(site)
		id := e.id
		pool := e.name.Pool
		path := e.name.Path
		d := directories[id] // nil if the stream has lost the directory
		onlyNameLeft := e.tag == nil && !e.owned
		switch {
		case d != nil && d.forgotten:
			continue
		case d == nil && (onlyNameLeft || taken[e.name]):
			p.addLost("directory %s (%s): nothing but its name is left, or another one has that", e.name, id)
			continue
		case d == nil && role == events.Master:
			facts = append(facts, &events.DirectoryCreated{Directory: id, Pool: pool, Path: path, At: now, ClonedFrom: e.clonedFrom})
		case d == nil:
			facts = append(facts, &events.DirectoryTracked{Directory: id, Pool: pool, Path: path, History: e.history, At: now})
		case d.role != role && e.tag != nil:
			// The stream's role differs from that of the last tag. The fact of a refused role change serves to correct it,
			// because it sets the directory's role without starting a promotion or demotion.
			facts = append(facts, &events.RoleChangeRefused{
				Directory: id, Pool: pool, Role: role, Operation: placeholder, At: now,
				Code: string(fault.Corrupt), Message: "the role is that of the last tag: what was asked for is lost",
			})
		default:
			role = d.role
		}
		taken[e.name] = true
		facts = append(facts, &events.DirectoryMapped{
			Directory: id, Pool: pool, Node: s.nodeOf(e, site), Role: role, Epoch: e.epoch + 1, At: now,
		})
		p.addRestored("directory %s as a %s", e.name, overview.RoleName(role))
	}
	return facts
}

// nodeOf returns the node that should have the newest copy of a directory: its last known host, or else the node that
// claimed its last tag, if that was at this site. site is this site's UUID. If the node is unknown, nodeOf returns "",
// and policy places the directory.
func (s *survey) nodeOf(e *evidence, site string) string {
	if e.node == "" && e.tag != nil && e.tag.Site == site {
		return e.tag.Node
	}
	return e.node
}

// describeLoss describes how much of a stream is gone.
func (rem remnant) describeLoss() string {
	switch {
	case rem.last < rem.first:
		return "all"
	case rem.missingCount() == 0:
		return "the end"
	}
	return fmt.Sprintf("%d of %d messages", rem.missingCount(), rem.last+1-rem.first)
}

// poolFacts returns the facts to append to the readable part of a damaged stream POOLS: the site's identity, and the
// creation of each pool that has a directory but whose creation is lost. The readable facts about such a pool's
// settings, tokens and peers are repeated after the new creation. What is restored and what is lost is noted in p.
func (s *survey) poolFacts(p *Plan, self *events.SiteNumbered, now events.Instant) []events.Fact {
	rem := s.streams[events.StreamPools]
	p.addLost("%s of stream %s: peers, tokens, invited keys, settings of pools, mirroring and placement that were set there, and whether peers, tokens or keys were taken back",
		rem.describeLoss(), rem.Name)
	facts := []events.Fact{self}
	exists := map[string]bool{}
	surviving := map[string][]events.Fact{}
	var invited grants.Invited
	rem.facts(func(fact events.Fact) {
		invited.Evolve(fact)
		switch f := fact.(type) {
		case *events.PoolCreated:
			exists[f.Pool] = true
		case *events.PoolRemoved:
			exists[f.Pool] = false
		default:
			if pool := poolOf(fact); pool != "" {
				surviving[pool] = append(surviving[pool], fact)
			}
		}
	})

	pools := lists.Map(s.known(), func(e *evidence) string { return e.name.Pool })
	slices.Sort(pools)
	for _, pool := range slices.Compact(pools) {
		if exists[pool] {
			continue
		}
		facts = append(facts, &events.PoolCreated{Pool: pool, At: now})
		facts = append(facts, surviving[pool]...)
		restored := "no peers"
		if len(surviving[pool]) > 0 {
			restored = "what can still be read of its settings"
		}
		p.addRestored("pool %s, with %s", pool, restored)
	}

	for _, k := range invited.List() {
		p.addRestored("invited key %s, which the guestbook keeps out if it had been revoked: see `tidemark access compare`", k.Name)
	}
	for name := range s.peers() {
		p.addRestored("peer %s, which the guestbook keeps out if it had been removed: see `tidemark access compare`", name)
	}
	return facts
}

// poolOf returns the pool of a fact about its settings, mirroring, tokens or peers, or "" for any other fact.
func poolOf(fact events.Fact) string {
	switch f := fact.(type) {
	case *events.PoolConfigured:
		return f.Pool
	case *events.MirrorDefaultsSet:
		return f.Pool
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
