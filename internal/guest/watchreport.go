package guest

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

const (
	// reportTimeout is how long after a round its reports may be sent. A site takes them for the present.
	reportTimeout = 5 * time.Second
	// redialInterval is the pause before a site is tried again.
	redialInterval = 3 * time.Second
	// deniedInterval is that pause for a site that denies reports, because it logs each.
	deniedInterval = 5 * time.Minute
)

// round is what the watcher has seen at one time.
type round struct {
	at        time.Time
	sightings []sighting
	near      *nearRoles
}

// reporter tells sites about the host's guests. Nothing else waits for it.
type reporter struct {
	log      *slog.Logger
	census   census
	failure  lastFailure // of the census
	troubles func() []Trouble
	place    func(socket string) api.GatewayPlace
	latest   atomic.Pointer[round]
	near     nearRoles
}

// lastFailure keeps a failure that lasts from filling the log.
type lastFailure string

// isNew notes the outcome of an attempt, and reports whether it is another failure than that of the attempt before.
func (last *lastFailure) isNew(err error) bool {
	was := *last
	*last = lastFailure(fmt.Sprint(err))
	return err != nil && *last != was
}

// observe builds the reports about the host's guests in each round of the watcher, and leaves them for the goroutines
// that send them to the sites. It finds no troubles itself.
func (r *reporter) observe(ctx context.Context, _ Host, domains []watched) []Trouble {
	now := time.Now()
	all, err := r.census.take(ctx, domains, r.troubles(), now)
	if r.failure.isNew(err) {
		r.log.Warn("cannot note which guests are protected", "error", err)
	}

	name, _ := os.Hostname()
	id, _ := os.ReadFile("/etc/machine-id") // either one tells most hosts apart
	machine := sha256.Sum256(append(id, name...))
	unprotected := unprotectedNotes(domains, r.census.homes)
	for i := range all {
		all[i].Troubles = slices.Concat(all[i].Troubles, r.apartTroubles(all[i], now), unprotected)
		all[i].Host = name
		all[i].Machine = hex.EncodeToString(machine[:8])
		all[i].Gateway = r.place(all[i].socket)
	}
	r.latest.Store(&round{at: now, sightings: all, near: &r.near})
	return nil
}

// run reports to each site until ctx ends.
func (r *reporter) run(ctx context.Context, find func() ([]admin.Config, error)) {
	var findFailure lastFailure
	sites, err := find()
	for err != nil {
		if findFailure.isNew(err) {
			r.log.Warn("cannot report, because the gateway's sites are not known", "error", err)
		}
		if !wait.Sleep(ctx, api.GuestReportInterval) {
			return
		}
		sites, err = find()
	}

	var group sync.WaitGroup
	for _, site := range sites {
		site = site.Pinned() // each round has a new client
		group.Go(func() {
			var failure lastFailure
			warn := func(err error) {
				if failure.isNew(err) && ctx.Err() == nil {
					r.log.Warn("cannot report", "site", redact.URL(site.URL), "error", err)
				}
			}
			for {
				r.reportTo(ctx, site, warn)
				if !wait.Sleep(ctx, redialInterval) {
					return
				}
			}
		})
	}
	group.Wait()
}

// reportTo connects to one site, and keeps sending it the latest reports about the host's guests. It returns when ctx
// ends or the connection is interrupted, and passes failures to warn.
func (r *reporter) reportTo(ctx context.Context, site admin.Config, warn func(error)) {
	var denied atomic.Bool
	noteDenial := func(_ *nats.Conn, _ *nats.Subscription, err error) {
		denied.Store(errors.Is(err, nats.ErrPermissionViolation))
	}
	site.Options = append(slices.Clip(site.Options), nats.ErrorHandler(noteDenial))
	client := admin.New(site)
	defer client.Close()
	b, err := client.Connect()
	warn(err) // also after a success, so that the next failure counts as new
	if err != nil {
		return
	}

	nc := b.Conn()
	var sent map[string]*delivery
	var refused time.Time // when the site last denied a report
	for wait.Sleep(ctx, roundInterval) && nc.IsConnected() {
		// After a reconnect, the site may have restarted and lost all reports. The caller's next call sends them all again.
		if nc.Stats().Reconnects > 0 {
			return
		}
		if denied.Swap(false) {
			refused = time.Now()
			warn(errors.New("the site takes no reports with this key: it needs the permissions of the role gateway"))
		}
		if latest := r.latest.Load(); latest != nil && time.Since(refused) > deniedInterval {
			sent = latest.send(ctx, nc, sent)
		}
	}
}

// delivery is the last attempt to report on a guest to a site.
type delivery struct {
	what     sighting
	next     time.Time
	id       events.DirectoryID // at that site; empty after a failure
	role     events.Role
	resolved time.Time
}

// isDue reports whether s, the present report about a guest, must be sent to the site. It must if the time for the next
// report has come, or if it differs from the last one in more than how long the guest has run.
func (d delivery) isDue(s sighting, now time.Time) bool {
	if s.RunningSeconds > 0 && d.what.RunningSeconds > 0 {
		s.RunningSeconds = d.what.RunningSeconds
	}
	return !now.Before(d.next) || !reflect.DeepEqual(s, d.what)
}

// send sends the round's reports about guests to one site, but only those that are due. last has the previous attempt
// for each guest, by UUID and directory. The caller passes the result as last in the next call.
func (r *round) send(ctx context.Context, nc *nats.Conn, last map[string]*delivery) map[string]*delivery {
	ctx, cancel := context.WithDeadline(ctx, r.at.Add(reportTimeout))
	defer cancel()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	all := map[string]*delivery{}
	for _, s := range r.sightings {
		d := last[s.UUID+s.directory]
		if d == nil {
			d = &delivery{}
		}
		all[s.UUID+s.directory] = d
		if ctx.Err() != nil || !d.isDue(s, r.at) {
			continue
		}
		group.Go(func() error {
			// Look the directory's ID up again from time to time. An ended replica may have given its name to a new
			// directory. It still answers under the old ID, so no error would show that the ID is outdated.
			// The role of a copy on this machine is needed afresh.
			isNear := isOnThisMachine(nc)
			if isNear || time.Since(d.resolved) > rereadInterval {
				d.id = ""
			}
			d.what = s
			d.next = r.at.Add(api.GuestReportInterval)
			if err := d.send(ctx, nc); fault.Ignore(fault.NotFound, err) != nil {
				d.id = ""
				d.next = time.Now().Add(redialInterval)
			} else if err == nil && isNear {
				r.near.note(nearCopy{s.directory, string(d.id)}, d.role, time.Now())
			}
			return nil
		})
	}
	_ = group.Wait() // failures are not passed on, because a site itself warns of a missing report
	return all
}

// send sends the report to the host of its directory. If d has no ID for the directory, send first looks it up and
// stores it.
func (d *delivery) send(ctx context.Context, nc *nats.Conn) error {
	if d.id == "" {
		name, err := events.ParseDirectory(d.what.directory)
		if err != nil {
			return err
		}
		dir, err := api.DirectoryResolve.Call(ctx, api.ToSite(nc), name)
		if err != nil {
			return err
		}
		d.id, d.role = dir.ID, dir.Role
		d.resolved = time.Now()
	}
	return api.GuestTell.Do(ctx, api.ToHost(nc, d.id), d.what.GuestReport)
}
