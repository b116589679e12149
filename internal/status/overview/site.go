package overview

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// SilenceTold is for how long a service that fell silent is told of: one that is gone for
// good is no news for ever.
const SilenceTold = 7 * 24 * time.Hour

// Worries tells of a log without a quorum, of services that fell silent, and of notes that no webhook took.
func (m Map) Worries(now time.Time) []Warning {
	var found []Warning
	if m.Site.NoQuorum {
		found = append(found, Warning{Grave, Attention{
			"site", "it has no quorum: a majority of its NATS servers does not answer, so nothing is written, and this is what one node knew last",
			"start the other nodes, or mend the network between them",
		}})
	}
	for _, i := range m.Site.Silent {
		if events.InstantOf(now).Sub(i.Since) < SilenceTold {
			found = append(found, FellSilent(i.Node, i.Service))
		}
	}
	return slices.Concat(found, unequalTimeouts(m.Site.Instances), m.DeadLetters())
}

// unequalTimeouts tells of nodes that disagree on the failure timeout. They are not refused, so that it can be changed
// node by node.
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
	return []Warning{{Lagging, Attention{
		"site", "its nodes have different failure timeouts: " + strings.Join(slices.Compact(each), ", "),
		"restart them one by one with the same --failure-timeout",
	}}}
}

// FellSilent tells of a service of a node.
func FellSilent(node, service string) Warning {
	return Warning{Broken, Attention{
		node, "its " + service + " service fell silent", "look at the host; when it is back it rejoins by itself",
	}}
}

// DeadLetters tells of webhooks that did not take their notes.
func (m Map) DeadLetters() []Warning {
	var found []Warning
	for _, h := range m.Webhooks {
		if h.Dead == 0 {
			continue
		}
		do := "mend the receiver, then: tidemark webhook dead retry --all"
		if !h.Configured {
			do = "name it again with serve --webhook, then: tidemark webhook dead retry --all" + Or + "tidemark webhook dead discard --all"
		}
		notes := "notes"
		if h.Dead == 1 {
			notes = "note"
		}
		found = append(found, Warning{Undelivered, Attention{
			"webhook " + h.Host, fmt.Sprintf("%d %s could not be delivered: tidemark webhook dead list", h.Dead, notes), do,
		}})
	}
	return found
}

// askWebhooks returns what the notifier says of webhooks. One that says nothing has none:
// nodes are told of by themselves, and what is known must not wait for it.
func askWebhooks(ctx context.Context, nc *nats.Conn) []api.Webhook {
	within, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()
	hooks, err := rpc.CallParts[[]api.Webhook](within, nc, api.WebhookList, api.Nothing{})
	if err != nil {
		return nil
	}
	return hooks
}
