package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"tidemark/internal/base/fault"
)

func newMan(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Write a man page for each command into a folder", Hidden: true, Args: takes(1, 1),
		RunE: c.action(func(_ context.Context, args []string) error {
			date, err := manDate(envOr("SOURCE_DATE_EPOCH", ""))
			if err != nil {
				return err
			}
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return fmt.Errorf("man pages: %w", err)
			}
			root := newRoot(&cli{})
			root.Flag("nats-url").DefValue = DefaultURL // not the builder's TIDEMARK_NATS_URL
			// The generator reads Markdown, where these characters are markup.
			literal := strings.NewReplacer("<", `\<`, "*", `\*`)
			eachCommand(root, func(cmd *cobra.Command) {
				cmd.DisableAutoGenTag = true
				if !strings.Contains(cmd.Long, "\n\t") { // a text with code blocks is Markdown already
					cmd.Long = literal.Replace(cmd.Long)
				}
			})
			header := &doc.GenManHeader{Section: "1", Date: &date, Source: "Tidemark", Manual: "Tidemark Manual"}
			if err := doc.GenManTree(root, header, args[0]); err != nil {
				return fmt.Errorf("man pages: %w", err)
			}
			return nil
		}),
	}
}

// manDate returns the date of the pages in UTC. The generator's own default depends on the time zone.
func manDate(epoch string) (time.Time, error) {
	if epoch == "" {
		return time.Now().UTC(), nil
	}
	seconds, err := strconv.ParseInt(epoch, 10, 64)
	if err != nil {
		return time.Time{}, fault.New(fault.Usage, "SOURCE_DATE_EPOCH %q: give the seconds since 1970", epoch)
	}
	return time.Unix(seconds, 0).UTC(), nil
}
