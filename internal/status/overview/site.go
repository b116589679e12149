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

// SilenceRetention is how long a silent service is reported, so that one that is gone for good is not reported forever.
const SilenceTold = 7 * 24 * time.Hour

// Warnings reports a log without a quorum, silent services, and events that no webhook accepted.
func (m Map) Worries(now time.Time) []Warning {
	var found []Warning
	if m.Site.NoQuorum {
		found = append(found, Warning{Grave, Attention{
			"site", "it has no quorum: a majority of its NATS servers does not answer, so nothing is written, and this is what one node knew last",
			"start the other nodes, or repair the network between them",
		}})
	}
	for _, i := range m.Site.Silent {
		if events.InstantOf(now).Sub(i.Since) < SilenceTold {
			found = append(found, FellSilent(i.Node, i.Service))
		}
	}
	return slices.Concat(found, unequalTimeouts(m.Site.Instances), m.DeadLetters())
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
	return []Warning{{Lagging, Attention{
		"site", "its nodes have different failure timeouts: " + strings.Join(slices.Compact(each), ", "),
		"restart them one by one with the same --failure-timeout",
	}}}
}

// FellSilent returns the warning for a silent service of a node.
func FellSilent(node, service string) Warning {
	return Warning{Broken, Attention{
		node, "its " + service + " service fell silent", "look at the host; when it is back it rejoins by itself",
	}}
}

// DeadLetters reports the webhooks with undelivered events.
func (m Map) DeadLetters() []Warning {
	var found []Warning
	for _, h := range m.Webhooks {
		if h.Dead == 0 {
			continue
		}
		do := "fix the receiver, then: tidemark webhook dead retry --all"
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

// fetchWebhooks returns the notifier's webhooks, or none if it does not reply. Silent nodes are reported separately,
// and the rest of the status must not wait for the notifier.
func fetchWebhooks(ctx context.Context, nc *nats.Conn) []api.Webhook {
	within, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	hooks, err := rpc.CallParts[[]api.Webhook](within, nc, api.WebhookList, api.Nothing{})
	if err != nil {
		return nil
	}
	return hooks
}
