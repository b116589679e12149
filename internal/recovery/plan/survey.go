package plan

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/record"
	"tidemark/internal/recovery/failover"
)

// forcedLookTimeout is how long a forced move waits for a hypervisor of another site.
const forcedLookTimeout = 5 * time.Second

// ErrNoDefinition is the flaw of a directory that has images, but no guest.
var ErrNoDefinition = errors.New("no stored definition: run `guest protect`, or list a directory without a guest under volumes in the plan")

// host is a hypervisor of a plan.
type host struct {
	driver
	uri  string // without a password
	site string
	here bool // it belongs to the site that takes over
	has  inventory
	err  error // of the last look
	// aliases are the plan's other entries for the same machine.
	aliases []*host
}

// instance is a guest's domain at one host.
type instance struct {
	guest.Presence
	host *host
}

// trial is the result of [inspector.try].
type trial struct {
	guest.Started
	err     error
	liveErr error // of [survey.tryLive]
}

// member is what a survey has seen of one directory and its guest.
type member struct {
	name events.DirectoryName
	copy localCopy // zero if this site has none
	// source is the primary if the move reaches that, and otherwise the same as here.
	here, source location
	atPrimary    bool
	arrived      bool // it was primary here before the move

	record record.Record
	needs  *definition.Definition // nil after an error
	err    error                  // of reading those; fault.NotFound if the directory has no guest

	instances []instance
	users     []string // of its disks, if no instance is active
	unserved  bool     // an instance is active, but no connected client has its disks open
	survivor  bool     // it runs at this site, on the host that the other site's record permits
	trials    map[*host]trial
	moment    moment
	momentErr error

	// permittedHere is set in a forced move if a hypervisor of this site has the guest and its permit.
	permittedHere bool
}

func (g *member) active() []instance {
	return slices.DeleteFunc(slices.Clone(g.instances), func(i instance) bool { return !i.Active })
}

func (g *member) activeHere() (instance, bool) {
	return lists.Find(g.active(), func(i instance) bool { return i.host.here })
}

// isGuest reports whether the directory has a guest: a record, even one that cannot be read, or a running domain.
func (g *member) isGuest() bool { return fault.CodeOf(g.err) != fault.NotFound || len(g.active()) > 0 }

// hasRunHere reports whether the guest's directory is primary here, and the guest has been started here. A start
// writes the ID of this site's copy into the guest's record. A restore can also bring back a record with that ID, so
// the result is false while a restore runs. Once the restore has completed, the directory needs no further restore
// anyway.
func (g *member) hasRunHere() bool {
	if !g.arrived || g.moment.restoring() {
		return false
	}
	_, runs := g.activeHere()
	return runs || g.record.DirectoryID == g.copy.ID
}

// survey is what a command has seen. Looking changes nothing.
type survey struct {
	Config
	outline
	storage   storage
	newDriver func(uri string, settings Site) driver

	hosts   []*host
	members []*member // by name
	own     []string  // the guests that a forced move leaves alone; they are no members
}

func newSurvey(cfg Config) *survey {
	return &survey{Config: cfg, storage: liveStorage{cfg.Here}, newDriver: newLibvirtDriver}
}

// Close closes the connections to the hypervisors.
func (s *survey) Close() { each(s.hosts, len(s.hosts), (*host).close) }

// each calls f for all items, and for at most limit at once.
func each[T any](items []T, limit int, f func(T)) {
	var group errgroup.Group
	group.SetLimit(limit)
	for _, item := range items {
		group.Go(func() error {
			f(item)
			return nil
		})
	}
	_ = group.Wait() // there are no errors
}

// lookAround reads this site's directories, and asks its hypervisors for their guests and free memory. For a fail-over
// or fail-back, it asks the hypervisors of the other sites too. A hypervisor that does not answer is no error, but has
// its failure recorded.
func (s *survey) lookAround(ctx context.Context) (err error) {
	if s.outline, err = s.storage.outline(ctx, s.Scope); err != nil {
		return err
	}
	if s.hosts == nil {
		s.listHosts()
	}
	each(s.hosts, len(s.hosts), func(h *host) {
		ctx := ctx
		if s.Force && !h.here {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeoutCause(ctx, forcedLookTimeout, fmt.Errorf("%s does not answer", h.uri))
			defer cancel()
		}
		h.has, h.err = h.look(ctx)
	})
	s.dropAliases(ctx)
	return ctx.Err()
}

// activeDirectories returns the directories whose guests run, by their names at this site.
func (s *survey) activeDirectories() (names []events.DirectoryName) {
	for _, h := range s.hosts {
		for _, p := range h.has.guests {
			name, err := admin.ParseDirectory(p.Directory)
			name.Pool = s.Scope.Pool
			if err == nil && p.Active && s.isCalled(name, p.Directory) {
				names = append(names, name)
			}
		}
	}
	return names
}

// newMember returns the record of one directory and its guest, with what is already known: this site's copy, and the
// guest's domains at the hypervisors.
func (s *survey) newMember(name events.DirectoryName) *member {
	here := location{s.Here, name}
	g := &member{name: name, copy: s.copies[name], here: here, source: here, arrived: s.copies[name].primary(), trials: map[*host]trial{}}
	for _, h := range s.hosts {
		for _, p := range h.has.guests {
			if s.isCalled(name, p.Directory) {
				g.instances = append(g.instances, instance{p, h})
			}
		}
	}
	return g
}

// lookAt examines the guests of the given directories, and stores them in s.members. For each guest, it reads the
// record, finds the requested point in time if there is one, and makes a dry run of the start at each hypervisor of
// this site.
func (s *survey) lookAt(ctx context.Context, members []*member) error {
	slices.SortFunc(members, func(a, b *member) int { return strings.Compare(a.name.Path, b.name.Path) })
	s.members = members
	each(members, startsMax, func(g *member) {
		g.err = s.read(ctx, g)
		if s.goesBack() && g.isGuest() && g.copy.ID != "" {
			g.moment, g.momentErr = s.storage.find(ctx, g.copy.Directory, s.At)
		}
		for _, h := range s.hosts {
			if g.err == nil && h.here && h.err == nil {
				var t trial
				t.Started, t.err = h.try(ctx, g)
				if s.Live != nil {
					t.liveErr = s.tryLive(ctx, g, h)
				}
				g.trials[h] = t
			}
		}
	})
	return ctx.Err()
}

// read reads a guest's record and parses its definition. If no hypervisor was seen to run the guest, it also finds the
// clients that have its disks open. It returns [fault.NotFound] if the directory has no guest.
func (s *survey) read(ctx context.Context, g *member) (err error) {
	g.record, err = s.storage.read(ctx, g.source)
	switch {
	case fault.CodeOf(err) == fault.NotFound:
		return fault.New(fault.NotFound, "%w", ErrNoDefinition)
	case err != nil:
		return err
	case g.record.Phase == record.Released:
		return fault.New(fault.NotFound, "its guest was released")
	case !s.isCalled(g.name, g.record.Directory): // the record still names the directory that this one was cloned from
		return fault.New(fault.NotFound, "a clone that has never been started")
	}

	if g.atPrimary && len(g.active()) == 0 {
		use, err := s.storage.users(ctx, g.source, g.record)
		if err != nil {
			return err
		}
		g.users = use.Clients
	}
	if g.atPrimary && len(g.active()) > 0 && !s.Force {
		use, _ := s.storage.users(ctx, g.source, g.record) // this leads only to a warning, so an error need not stop the move
		g.unserved = use.Unserved
	}
	if s.Force && g.arrived && len(g.active()) == 0 {
		// An error is ignored, because nothing may hold up a forced move. Starting the guest checks the users again.
		use, _ := s.storage.users(ctx, g.here, g.record)
		g.users = use.Clients
	}
	readAtOtherSite := g.source.site.Client != s.Here.Client
	// A survivor runs at this site, on the very host that the other site's record permits.
	if i, runs := g.activeHere(); runs && readAtOtherSite {
		g.survivor = i.host.hostname(ctx) == g.record.Permit.Host
	}
	if s.Force && g.arrived && g.record.Permit.Token != "" {
		g.permittedHere = slices.ContainsFunc(g.instances, func(i instance) bool {
			return i.host.here && i.host.hostname(ctx) == g.record.Permit.Host
		})
	}
	g.needs, err = definition.Parse(g.record.Definition)
	return err
}

// concerns reports whether the command covers a guest that the plan names. That is so if the guest is in the command's
// scope, --only does not omit it, and it is not one of this site's own guests, which a forced move leaves alone.
func (s *survey) concerns(guest string) bool {
	name, err := admin.ParseDirectory(guest)
	omitted := failover.Goal{Only: s.Only}.Omits(name)
	if err != nil {
		return false
	}
	return s.Scope.Has(name) && !omitted && !slices.Contains(s.own, guest)
}

func (s *survey) member(name string) *member {
	g, _ := lists.Find(s.members, func(g *member) bool { return g.name.String() == name })
	return g
}

func (s *survey) names(match func(*member) bool) (names []string) {
	for _, g := range s.members {
		if match(g) {
			names = append(names, g.name.String())
		}
	}
	return names
}
