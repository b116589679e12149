package cli

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func newWebhook(c *cli) *cobra.Command {
	return group("webhook", "Inspect webhooks (serve --webhook) and their dead letters",
		&cobra.Command{
			Use: "list", Short: "List webhooks and their backlogs", Args: takes(0, 0),
			RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
				hooks, err := api.WebhookList.Call(ctx, s.Notifier(), api.Nothing{})
				if err != nil {
					return err
				}
				return c.Show(term.List(hooks), func(t *term.Table) { webhookRows(t, hooks) })
			}),
		},
		group("dead", "Manage dead letters: deliveries that failed permanently",
			&cobra.Command{
				Use: "list", Short: "List dead letters", Args: takes(0, 0),
				RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
					dead, err := api.WebhookDead.Call(ctx, s.Notifier(), api.Nothing{})
					if err != nil {
						return err
					}
					return c.Show(term.List(dead), func(t *term.Table) { letterRows(t, dead) })
				}),
			},
			newLettersCommand(c, "retry [LETTER…]", "Send the named dead letters again, or --all", api.WebhookRetry),
			newLettersCommand(c, "discard [LETTER…]", "Delete the named dead letters, or --all", api.WebhookDiscard),
		),
	)
}

// lettersMax is far more letters than a command line names in practice.
const lettersMax = 1000

// newLettersCommand returns a command that sends request for the named dead letters, or with --all for all of them. A
// dead letter is a webhook delivery that has failed permanently.
func newLettersCommand(c *cli, use, short string, request api.Request[api.Letters, []api.DeadLetter]) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: use, Short: short, Args: takes(0, lettersMax),
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			if all == (len(args) > 0) { // both, or neither
				return fault.New(fault.Usage, "say which letters, as `tidemark webhook dead list` names them, or --all")
			}
			requests, err := parseLetters(args)
			if err != nil {
				return err
			}
			var done []api.DeadLetter
			for _, r := range requests {
				some, err := request.Call(ctx, s.Notifier(), r)
				if err != nil {
					return err
				}
				done = append(done, some...)
			}
			return c.Show(term.List(done), func(t *term.Table) { letterRows(t, done) })
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "select all dead letters")
	return cmd
}

// parseLetters parses arguments of the form WEBHOOK/SEQUENCE, which name dead letters (webhook deliveries that have
// failed permanently), and returns a request for each. Without arguments, it returns one request that selects all dead
// letters.
func parseLetters(args []string) ([]api.Letters, error) {
	if len(args) == 0 {
		return []api.Letters{{}}, nil
	}
	var all []api.Letters
	for _, arg := range args {
		hook, number, _ := strings.Cut(arg, "/")
		sequence, err := strconv.ParseUint(number, 10, 64)
		if err != nil || sequence == 0 || hook == "" {
			return nil, fault.New(fault.Usage, "letter %q: write it as `tidemark webhook dead list` does, WEBHOOK/NUMBER", arg)
		}
		all = append(all, api.Letters{Webhook: hook, Sequence: sequence})
	}
	return all, nil
}

func webhookRows(t *term.Table, hooks []api.Webhook) {
	t.Row("WEBHOOK", "HOST", "BACKLOG", "DEAD", "STATE")
	for _, h := range hooks {
		state := "working"
		switch {
		case !h.Configured:
			state = "not configured"
		case h.Failing != "":
			state = "failing: " + h.Failing
		}
		t.Row(h.Webhook, h.Host, h.Backlog, h.Dead, state)
	}
}

func letterRows(t *term.Table, letters []api.DeadLetter) {
	t.Row("LETTER", "HOST", "WHAT", "ABOUT", "TRIES", "GIVEN UP", "ERROR")
	for _, l := range letters {
		letter := l.Webhook + "/" + strconv.FormatUint(l.Sequence, 10)
		about := cmp.Or(l.Event.Pool+l.Event.Path, l.Event.Node+"/"+l.Event.With)
		t.Row(letter, l.Host, l.Event.What, about, l.Tries, l.At.Time().Format(time.RFC3339), l.Error)
	}
}
