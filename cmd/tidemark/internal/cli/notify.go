package cli

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

func newNotify(c *cli) *cobra.Command {
	cmd := group("notify", "Test the messages for people (serve --notify) and the heartbeat", &cobra.Command{
		Use: "test", Short: "Make the site send a test to each receiver, and call its heartbeat", Args: takes(0, 0),
		Long: `The site sends the test in the same way as a real message, and the command says why one could
not be delivered. It then exits with 1. A heartbeat that a condition holds back is not called.`,
		RunE: c.withClient(func(ctx context.Context, s *admin.Client, _ []string) error {
			results, err := s.TestReceivers(ctx, c.timeout)
			if err != nil {
				return err
			}
			if err := c.Show(results, func(t *term.Table) { receiverRows(t, results) }); err != nil {
				return err
			}
			if slices.ContainsFunc(results, func(r api.ReceiverTest) bool { return r.HeldBack != "" }) {
				c.Infof("warning: the heartbeat was not tested, and a new check may raise no alarm before its first call: test again once that condition has ended")
			}
			if i := slices.IndexFunc(results, func(r api.ReceiverTest) bool { return r.Error != "" }); i >= 0 {
				return fault.New(fault.Internal, "%s: %s", results[i].Receiver, results[i].Error)
			}
			return nil
		}),
	})
	cmd.Long = `A site sends a message when a problem begins, when it ends, and daily while it lasts. Start
serve with --notify URL, or --notify @FILE to keep the URL's secret out of the process list:

  smtp://USER:PASSWORD@HOST:587?to=ADDRESS    e-mail; smtps:// for port 465
  ntfy+https://HOST/TOPIC                     ntfy
  slack+https://HOST/PATH                     a Slack-compatible webhook
  https://discord.com/api/webhooks/ID/TOKEN   Discord

A dead host sends nothing. So also give serve --heartbeat URL, with a check of Healthchecks
or Uptime Kuma. On KVM hosts, tidemark-kvm-setup notify sets up both.`
	return cmd
}

func receiverRows(t *term.Table, results []api.ReceiverTest) {
	t.Row("RECEIVER", "FROM NODE", "RESULT")
	for _, r := range results {
		result := "sent"
		if r.HeldBack != "" {
			result = "held back by " + r.HeldBack
		}
		t.Row(r.Receiver, r.Node, cmp.Or(r.Error, result))
	}
}

// receiversNote returns the note that `status` shows for a site that notifies no person of its problems. The note has
// the form in which `status` lists the causes of problems.
func receiversNote() overview.Cause {
	return overview.Cause{
		Condition: "no receivers", Rank: condition.Noted, What: "this site",
		Message: "sends no message when something fails: it lacks --notify and --heartbeat",
		Command: "tidemark help notify",
	}
}
