package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// danger describes the confirmation that a command in [hints.Dangers] asks for before it destroys something.
type danger struct {
	question string
	// losses says what this run would lose, and changes nothing. Without a loss nothing is asked.
	losses lossFunc
	// notForTrees skips the question if the argument is a tree of directories. The command then either loses nothing,
	// or asks a question of its own.
	notForTrees bool
}

type lossFunc func(context.Context, invocation) ([]prose.Text, error)

// invocation is a command line whose losses are assessed.
type invocation struct {
	site  *admin.Client
	flags *pflag.FlagSet
	args  []string
}

// has reports whether a flag is given, and is not false.
func (in invocation) has(flag string) bool {
	return in.flags.Changed(flag) && in.flags.Lookup(flag).Value.String() != "false"
}

// dangers returns, by command name, the question that each destructive command asks on a terminal before it runs, and
// the function that finds out what the command would destroy.
func dangers() map[string]danger {
	const mark = "the moment that the mark names is lost at every site, unless the history still reaches it"
	return map[string]danger{
		"backup remove":       {question: "Remove from the repository?", losses: backupLosses},
		"cluster remove":      {question: "Remove the node?", losses: always("the directories and undelivered writes that only this node has are lost")},
		"dir remove":          {question: "Remove the directory?", losses: inScope(admin.ParseScope, directoryLoss), notForTrees: true},
		"drill forget":        {question: "Remove these clones?", losses: drillCloneLosses},
		"guest retire":        {question: "Delete the guest?", losses: always("its definitions, disks and snapshots are deleted at every site, and only backups stay")},
		"history set":         {question: "Drop that history?", losses: inScope(admin.ParseScope, historyLoss)},
		"image remove":        {question: "Remove the image?", losses: imageLoss},
		"image resize":        {question: "Shrink the image?", losses: shrinkLoss},
		"journal discard":     {question: "Delete the former journal?", losses: always("the entries that the reset left out exist only in the former journal")},
		"journal reset":       {question: "Reset the journal?", losses: always("the old journal is not kept, so the entries that cannot be applied are lost")},
		"mark":                {question: "Remove the mark?", losses: always(mark)},
		"mark remove":         {question: "Remove the mark?", losses: always(mark)},
		"mirror peer remove":  {question: "Remove the peer?", losses: peerLosses},
		"mirror promote":      {question: "Promote by force?", losses: inScope(admin.ParsePoolScope, promotionLoss)},
		"mirror remove":       {question: "Remove?", losses: replicaLosses},
		"mirror resync":       {question: "Discard these changes?", losses: inScope(admin.ParseScope, resyncLoss), notForTrees: true},
		"mirror set":          {question: "Change the settings?", losses: inScope(admin.ParseScope, settingsLoss)},
		"mirror trash remove": {question: "Delete the image?", losses: always("the primary has removed this image, so the trash may have its last copy")},
		"pool remove":         {question: "Remove the pool?", losses: poolLosses},
		"restore":             {question: "Restore the directory?", losses: inScope(admin.ParseScope, restoreLoss), notForTrees: true},
		"scrub":               {question: "Overwrite them?", losses: always("the blocks in which other copies differ from the trusted one are overwritten"), notForTrees: true},
		"snap remove":         {question: "Remove the snapshot?", losses: always("what only this snapshot shows is deleted at every site"), notForTrees: true},
		"snap rollback":       {question: "Roll back?", losses: always("what was written since is lost at every site, unless another snapshot or the history has it")},
	}
}

// addQuestions makes each command that can destroy data ask for confirmation on a terminal, and gives it the flag
// --yes. The question comes before the command's own code runs, so --timeout begins only after the answer.
func (c *cli) addQuestions(root *cobra.Command) {
	all := dangers()
	eachCommand(root, func(cmd *cobra.Command) {
		risk, dangerous := lists.Find(hints.Dangers(), func(d hints.Danger) bool {
			// A command that only abandons something deletes no data, so it does not ask.
			return d.Command == commandName(cmd) && d.Harm != hints.Abandons
		})
		if !dangerous {
			return
		}
		if cmd.Flags().Lookup("yes") == nil {
			c.yesFlag(cmd)
		}
		cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
			in := invocation{flags: cmd.Flags(), args: args}
			d := all[risk.Command]
			if !c.asks() || !risk.AppliesWith(in.has) {
				return nil
			}
			if d.notForTrees && isTree(args[0]) {
				return nil
			}
			ask := c.withClient(func(ctx context.Context, s *admin.Client, _ []string) error {
				in.site = s
				return c.askAbout(ctx, d, in)
			})
			return ask(cmd, args)
		}
	})
}

// askAbout finds out what a command line would destroy, shows that, and asks the user to confirm. It does not ask if
// nothing would be lost. If the losses cannot be determined, it asks too, unless the cause is an error that the command
// will report itself, such as an unknown name. It returns nil if the command may run.
func (c *cli) askAbout(ctx context.Context, d danger, in invocation) error {
	if _, err := in.site.Connect(); err != nil {
		return err
	}
	within, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	losses, err := d.losses(within, in)
	switch code := fault.CodeOf(err); {
	case ctx.Err() != nil:
		return ctx.Err()
	case code == fault.Usage, code == fault.NotFound, code == fault.Denied:
		return nil // the command reports such errors in its own words
	case err == nil && len(losses) == 0:
		return nil
	case err != nil:
		losses = []prose.Text{prose.Sprintf("%s: %s", in.args[0], orUnknown("", err))}
	}
	return c.confirm(ctx, d.question, losses...)
}

// orUnknown returns the text of a loss, or why it is not known.
func orUnknown(loss string, why error) prose.Text {
	if why != nil {
		return prose.Sprintf("what would be lost is not known: %v", why)
	}
	return prose.Plain(loss)
}

// always returns a [lossFunc] that reports the same loss for every run of a command, without asking the site.
func always(loss string) lossFunc {
	return func(_ context.Context, in invocation) ([]prose.Text, error) {
		return []prose.Text{prose.Sprintf("%s: %s", strings.Join(in.args, " "), loss)}, nil
	}
}

// inScope returns a [lossFunc], which says what a command would destroy, for a command whose first argument selects one
// or more directories. That function calls loss for the directories concurrently, and merges equal texts into one line.
// loss returns "" if a directory would lose nothing. If loss fails, the line says that the loss is not known.
func inScope(parse func(string) (admin.Scope, error), loss func(context.Context, invocation, api.Directory) (string, error)) lossFunc {
	return func(ctx context.Context, in invocation) ([]prose.Text, error) {
		scope, err := parse(in.args[0])
		if err != nil {
			return nil, err
		}
		dirs, err := in.site.DirectoriesIn(ctx, scope)
		if err != nil {
			return nil, err
		}

		losses := make([]prose.Text, len(dirs))
		var asking errgroup.Group
		asking.SetLimit(admin.ConcurrentCallsMax)
		for i, d := range dirs {
			asking.Go(func() error {
				losses[i] = orUnknown(loss(ctx, in, d))
				return nil
			})
		}
		err = asking.Wait()

		var alike alikeMessages
		for i, d := range dirs {
			alike.add(d.Name, losses[i])
		}
		return alike.lines(""), err
	}
}
