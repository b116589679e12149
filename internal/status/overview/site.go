package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// SilenceRetention is how long a silent service is reported, so that one that is gone for good is not reported forever.
const SilenceRetention = 7 * 24 * time.Hour

// Warnings reports the problems of the site as a whole: a NATS cluster without a quorum, silent services, full control
// streams, unequal failure timeouts, failed or overdue drills of recovery plans, and events that webhooks did not
// receive.
func (m Map) Warnings(now time.Time) []Warning {
	var found []Warning
	if m.Site.NoQuorum {
		message := "it has no quorum: a majority of its NATS servers does not answer, so nothing is written, and this is what one node knew last"
		found = append(found, Warn(condition.QuorumLost, Subject{Kind: OfThisSite}, message, regainQuorumHint()))
	}
	// Only a notifier records that a service has died, so without one the map lists all as alive. Without a quorum a
	// notifier may run and not answer.
	if m.NoNotifier && !m.Site.NoQuorum && len(m.Site.Instances) > 0 {
		found = append(found, Warn(condition.MonitoringBlind,
			Named("notifier"), "no answer: without one, dead nodes go unnoticed, no directory is opened or taken over, and no event is sent",
			hints.Do("start the notifier service of a node")))
	}
	for _, i := range m.Site.Silent {
		if events.InstantOf(now).Sub(i.Since) < SilenceRetention {
			found = append(found, FellSilent(i.Node, i.Service))
		}
	}
	for _, s := range m.Site.FullStreams {
		found = append(found, fullStream(s))
	}
	for _, p := range m.Site.Drills {
		found = append(found, DrillWarnings(p)...)
	}
	return slices.Concat(found, unequalTimeouts(m.Site.Instances), m.DeadLetters())
}

// fullStream reports a control stream that policy cannot compact.
func fullStream(s api.FullStream) Warning {
	remedy := "remove that cause; the policy service then compacts it by itself"
	switch fault.Code(s.Code) {
	case fault.Denied:
		remedy = "give the NATS server the users that `access users` of this release prints, and reload it"
	case fault.NotReady:
		remedy = "start the notifier service of a node"
	}
	message := fmt.Sprintf("the stream holds %s of its %s, and is not compacted: %s",
		quantity.Size(s.Bytes), quantity.Size(s.MaxBytes), s.Reason)
	return Warn(condition.ControlStreamFull, Named(s.Stream), message, hints.Do(remedy))
}

// unequalTimeouts reports nodes that disagree on the failure timeout. Such nodes are not rejected, so that the timeout
// can be changed node by node.
func unequalTimeouts(instances []api.Instance) []Warning {
	var each []string
	differ := false
	for _, i := range instances {
		each = append(each, fmt.Sprintf("%s at %s", i.FailureTimeout.Duration(), i.Node))
		differ = differ || i.FailureTimeout.Duration() != instances[0].FailureTimeout.Duration()
	}
	if !differ {
		return nil
	}
	return []Warning{Warn(condition.TimeoutsDiffer,
		Subject{Kind: OfThisSite}, "its nodes have different failure timeouts: "+strings.Join(slices.Compact(each), ", "),
		hints.Do("restart them one by one with the same --failure-timeout"))}
}

// FellSilent returns the warning for a silent service of a node.
func FellSilent(node, service string) Warning {
	return Warn(condition.NodeSilent,
		Named(node), "its "+service+" service fell silent", hints.Do("look at the host; when it is back it rejoins by itself"))
}

// DeadLetters reports the webhooks with undelivered events.
func (m Map) DeadLetters() []Warning {
	var found []Warning
	for _, h := range m.Webhooks {
		if h.Dead == 0 {
			continue
		}
		retry := hints.Here("webhook", "dead", "retry", "--all")
		do := hints.Do("fix the receiver, then", retry)
		if !h.Configured {
			do = hints.Do("name it again with serve --webhook, then", retry).Or("drop them", hints.Here("webhook", "dead", "discard", "--all"))
		}
		notes := "notes"
		if h.Dead == 1 {
			notes = "note"
		}
		found = append(found, Warn(condition.DeadLetters,
			Named("webhook "+h.Host), prose.Sprintf("%d %s could not be delivered: %s", h.Dead, notes, hints.Command("webhook", "dead", "list")), do))
	}
	return found
}

// fetchWebhooks asks the notifier for its webhooks. On success the result is never nil, because callers take nil to
// mean that the notifier did not answer. The timeout is short, so that a slow notifier does not delay the rest of the
// status.
func fetchWebhooks(ctx context.Context, nc *nats.Conn) ([]api.Webhook, error) {
	within, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	hooks, err := api.WebhookList.Call(within, api.ToSite(nc), api.Nothing{})
	if err != nil {
		return nil, err
	}
	return append([]api.Webhook{}, hooks...), nil
}

// PeerWarnings reports peers that this site cannot reach, and peers that cannot reach this site. Without the warning,
// an operator might learn of that only during a fail-over or fail-back. It also reports, for the duration
// [SilenceRetention], each peer that has ended the mirroring.
func PeerWarnings(c api.Contacts, now time.Time) []Warning {
	var found []Warning
	for _, p := range c.Peers {
		warn := func(do, format string, args ...any) {
			found = append(found, Warn(condition.PeerUnreachable,
				Subject{OfSite, p.Site}, prose.Sprintf(format, args...), hints.Do(do)))
		}
		const way = "the network between the sites, and the address that %s gives with serve --advertise"
		switch {
		case p.State == api.Unreachable:
			warn("check that the site runs, then "+fmt.Sprintf(way, "it"), "this site cannot reach it at %s: %s", p.URL, p.Error)
		case p.State == api.Reachable && p.Error != "":
			warn("check "+fmt.Sprintf(way, "it"), "%s", p.Error)
		}
		switch {
		case p.BackError != "" && p.BackURL != "":
			warn("check "+fmt.Sprintf(way, "this one"),
				"it cannot reach this site at %s, so it could not follow it after a fail-over: %s", p.BackURL, p.BackError)
		case p.BackError != "":
			warn("remove the peer at both sites, and import a new token", "it does not take this site for a peer: %s", p.BackError)
		}
	}
	for _, e := range c.Ended {
		if events.InstantOf(now).Sub(e.At) < SilenceRetention {
			message := fmt.Sprintf("site %s ended the mirroring with this site at %s", e.Site, e.At.Time().Format(time.RFC3339))
			do := hints.Do("import a new token to start again").Or("take note", hints.Here("mirror", "peer", "remove", e.Pool, e.Site))
			found = append(found, Warn(condition.MirroringEnded, Subject{OfPool, e.Pool}, message, do))
		}
	}
	return found
}

// divergedWarnings reports each image with acknowledged writes that only a replaced copy has.
func (r Reports) divergedWarnings() (found []Warning) {
	for _, c := range r.Diverged {
		if c.Resync {
			found = append(found, resyncWarnings(c)...)
			continue
		}
		has := "has"
		if c.Partial {
			has = "may have some of the"
		}
		for _, image := range c.Images {
			export := c.Name + "/" + image
			message := fmt.Sprintf("its copy at node %s had diverged and was kept: %s %s writes after %v that the directory has lost",
				c.Node, export, has, c.Common)
			copyFirst := fmt.Sprintf("copy what you need from the read-only NBD export %s at node %s, then", export, c.Node)
			do := listHint(c.Name).Or(copyFirst, hints.Here("image", "remove", export))
			found = append(found, Warn(condition.WritesStranded, Named(c.Name), message, do).In(c.Name, ""))
		}
	}
	return found
}

// softWarnings reports acknowledged writes that are stuck at a soft master. Writes that are merely in transit are not
// reported.
func (r Reports) softWarnings() (found []Warning) {
	for _, l := range r.SoftLogs {
		what := cmp.Or(l.Name, l.Node)
		away := "stop node " + l.Node + ", and move " + l.Folder + " away"
		switch {
		case l.Error == "":
		case l.Unknown:
			message := fmt.Sprintf("the soft master's log at node %s cannot be opened: %s", l.Node, l.Error)
			do := hints.Do("restore it").Or("to give its writes up: " + away)
			found = append(found, Warn(condition.WritesStranded, Named(what), message, do).In(l.Name, ""))
		case l.Writes > 0:
			message := fmt.Sprintf("the soft master at node %s cannot deliver what only it has (%s, writes: %d): %s",
				l.Node, quantity.Size(l.Bytes), l.Writes, l.Error)
			do := hints.Do("have the directory open as a primary, within that node's reach").Or("to give them up: " + away)
			found = append(found, Warn(condition.WritesStranded, Named(what), message, do).In(l.Name, ""))
		}
	}
	return found
}
