package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Unlimited is the word for a rate of 0.
const Unlimited = "unlimited"

// Rate is a flag for bytes per second: a size, with or without /s. 0 means unlimited.
type Rate uint64

// Set implements pflag.Value.
func (r *Rate) Set(text string) error {
	if text == "0" || text == Unlimited {
		*r = 0
		return nil
	}
	v, err := parseRate(text)
	if err == nil {
		*r = Rate(v)
	}
	return err
}

// String implements pflag.Value.
func (r *Rate) String() string { return (*Offset)(r).String() }

// Type implements pflag.Value.
func (r *Rate) Type() string { return "rate" }

func newMirrorSet(c *cli) *cobra.Command {
	var delay, target, removed time.Duration
	var resync bool
	var limit Rate
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Change how a directory is mirrored", Args: takes(1, 1),
	}
	DurationVar(cmd.Flags(), &delay, "delay", 0, "keep the replica this far behind its primary; 0s: no delay")
	DurationVar(cmd.Flags(), &target, "target-rpo", 0, "raise an alarm when the replica is further behind than this; 0s: never")
	cmd.Flags().Var(&limit, "limit", "bytes per second that a first sync or resync may fetch, like 10MiB; 0: no bound")
	cmd.Flags().BoolVar(&resync, "auto-resync", false, "resync automatically if the source has trimmed entries that the replica needs, and the replica has no changes of its own")
	DurationVar(cmd.Flags(), &removed, "keep-removed", 0, "how long an image that was removed at the primary can be restored here, like 7d; 0s: not at all")
	synchronous := newSynchronousFlags(cmd)
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
		request := api.MirrorSettings{DirectoryName: name}
		if cmd.Flags().Changed("delay") {
			request.Delay = &delay
		}
		if cmd.Flags().Changed("target-rpo") {
			request.TargetRPO = &target
		}
		if cmd.Flags().Changed("limit") {
			request.Limit = (*uint64)(&limit)
		}
		if cmd.Flags().Changed("auto-resync") {
			request.AutoResync = &resync
		}
		if cmd.Flags().Changed("keep-removed") {
			request.KeepRemoved = &removed
		}
		d, err := c.mirrorSet(ctx, s, request, synchronous)
		if err != nil {
			return err
		}
		return c.showDirmap(ctx, s, d)
	})
	return cmd
}

// mirrorSet applies the requested settings. Steps that may be refused come first, so that a refusal changes nothing.
func (c *cli) mirrorSet(ctx context.Context, s *Client, r api.MirrorSettings, synchronous *synchronousFlags) (api.Directory, error) {
	if synchronous.given() && r == (api.MirrorSettings{DirectoryName: r.DirectoryName}) {
		return synchronous.set(ctx, c, s, r.DirectoryName)
	}
	err := checkSettings(r)
	if err == nil && synchronous.given() {
		_, err = synchronous.set(ctx, c, s, r.DirectoryName)
	}
	if err != nil {
		return api.Directory{}, err
	}
	return Call[api.Directory](ctx, s, api.MirrorSet, r)
}

func checkSettings(r api.MirrorSettings) error {
	if r == (api.MirrorSettings{DirectoryName: r.DirectoryName}) {
		return fault.New(fault.Usage, "nothing is to be set: give --synchronous, --delay, --target-rpo, --limit, --auto-resync or --keep-removed")
	}
	for flag, d := range map[string]*time.Duration{"delay": r.Delay, "target-rpo": r.TargetRPO, "keep-removed": r.KeepRemoved} {
		if d != nil && (*d < 0 || *d > api.SettingMax) {
			return fault.New(fault.Usage, "--%s %s: it is from 0s to %s", flag, *d, api.SettingMax)
		}
	}
	return nil
}

// settingText formats seconds as the flags accept them. It returns "" for zero, which means unset.
func settingText(s float64) string {
	if s == 0 {
		return ""
	}
	return time.Duration(s * float64(time.Second)).String()
}

func limitOf(f api.Following) string {
	if f.Limit == 0 {
		return ""
	}
	return overview.Size(f.Limit) + "/s"
}
