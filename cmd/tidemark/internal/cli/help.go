package cli

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"

	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/spelling"
)

// examplesText has one paragraph for each command: its path in brackets, then its examples.
//
//go:embed examples.txt
var examplesText string

// examples returns the indented examples by command path.
func examples() map[string]string {
	all := map[string]string{}
	for paragraph := range strings.SplitSeq(strings.TrimSpace(examplesText), "\n\n") {
		title, lines, _ := strings.Cut(paragraph, "\n")
		all[strings.Trim(title, "[]")] = "  " + strings.ReplaceAll(lines, "\n", "\n  ")
	}
	return all
}

// task is a group of top-level commands in the help.
type task struct{ title, commands string }

// tasks returns the groups in the order in which a new user meets them. A title ends in "commands".
func tasks() []task {
	return []task{
		{"Server commands", "demo serve gateway freezer docker-plugin config"},
		{"Access commands", "access context"},
		{"Image commands", "pool dir image map unmap client"},
		{"Snapshot and history commands", "snap schedule clone flatten commit job history mark restore backup"},
		{"Mirroring and cluster commands", "mirror failover failback cluster"},
		{"Guest commands", "guest plan drill"},
		{"Monitoring commands", "status df health notify events webhook"},
		{"Diagnosis and repair commands", "scrub journal decode mend salvage bench"},
		{"Other commands", "version completion help"},
	}
}

// addTasks puts the top-level commands into their groups.
func addTasks(root *cobra.Command) {
	for _, t := range tasks() {
		root.AddGroup(&cobra.Group{ID: t.title, Title: t.title + ":"})
		for _, cmd := range root.Commands() {
			if slices.Contains(strings.Fields(t.commands), cmd.Name()) {
				cmd.GroupID = t.title
			}
		}
	}
}

// helpText returns a command's help, not yet wrapped to the terminal's width. It hides --context and --only-at from the
// help of commands that do not take them.
func helpText(cmd *cobra.Command) string {
	cmd.Root().Flag(contextFlag).Hidden = isServe(cmd)
	cmd.Root().Flag(onlyAtFlag).Hidden = isServe(cmd) || cmd.CommandPath() == "tidemark gateway"
	for _, flags := range []*pflag.FlagSet{cmd.LocalFlags(), cmd.InheritedFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "bool" {
				f.Value = plainSwitch{f.Value}
			}
		})
	}
	return strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short)) + "\n\n" + cmd.UsageString()
}

// plainSwitch hides the method IsBoolFlag, for which pflag prints [=true|false] after a flag's name. That would break
// scripts that read the names from the help.
type plainSwitch struct{ pflag.Value }

// addHelp gives every command its examples, aliases and suggestions, cobra's own commands included.
func addHelp(c *cli, root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	addTasks(root)
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) { c.PrintHelp(helpText(cmd)) })
	root.SetFlagErrorFunc(suggestFlag)
	all := examples()
	eachCommand(root, func(cmd *cobra.Command) {
		cmd.InitDefaultHelpFlag()
		cmd.Example = all[cmd.CommandPath()]
		switch cmd.Name() {
		case "list":
			cmd.Aliases = []string{"ls"}
		case "remove":
			cmd.Aliases = []string{"rm"}
			cmd.SuggestFor = []string{"delete", "del", "destroy"}
		case "create":
			cmd.SuggestFor = []string{"add", "new"}
		case "info":
			cmd.SuggestFor = []string{"show", "describe"}
		case "rename":
			cmd.SuggestFor = []string{"mv", "move"}
		case "help":
			cmd.Args = checkHelpTopic
		}
	})
}

// unknownCommand is the error for a word that names no subcommand of parent.
func unknownCommand(parent *cobra.Command, word string) error {
	hint := ""
	if meant := suggestCommands(parent, word); len(meant) > 0 {
		hint = ` (did you mean "` + strings.Join(meant, `" or "`) + `"?)`
	}
	return fmt.Errorf("unknown command %q for %q%s", word, parent.CommandPath(), hint)
}

// suggestCommands returns the commands that the user may have meant by word, which names no subcommand of parent. The
// first choice is a subcommand that lists word as a synonym. The second is the commands of that name further below
// parent, and the last is the subcommand with the nearest spelling.
func suggestCommands(parent *cobra.Command, word string) []string {
	const suggestionsMax = 4
	var names, deeper []string
	for _, sub := range parent.Commands() {
		if slices.Contains(sub.SuggestFor, word) {
			return []string{sub.Name()}
		}
		if !sub.Hidden {
			names = append(names, sub.Name())
		}
		eachCommand(sub, func(cmd *cobra.Command) {
			if cmd.Name() == word || cmd.HasAlias(word) {
				deeper = append(deeper, strings.TrimPrefix(cmd.CommandPath(), parent.CommandPath()+" "))
			}
		})
	}
	if near := spelling.Nearest(word, names); near != "" && len(deeper) == 0 {
		return []string{near}
	}
	byDepth := func(a, b string) int { return strings.Count(a, " ") - strings.Count(b, " ") }
	slices.SortStableFunc(deeper, byDepth)
	return deeper[:min(len(deeper), suggestionsMax)]
}

// suggestFlag adds the nearest flag to the error for an unknown one.
func suggestFlag(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	if near := spelling.Nearest(unknown.GetSpecifiedName(), names); near != "" {
		return fmt.Errorf("%w (did you mean --%s?)", err, near)
	}
	return err
}

// checkHelpTopic rejects arguments of `help` that name no command.
func checkHelpTopic(help *cobra.Command, args []string) error {
	if cmd, rest, _ := help.Root().Find(args); cmd.HasSubCommands() && len(rest) > 0 { // Find's error adds nothing
		return unknownCommand(cmd, rest[0])
	}
	return nil
}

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
			root.Flag("nats-url").DefValue = admin.DefaultURL // not the builder's TIDEMARK_NATS_URL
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

// manDate returns the date of the man pages, in UTC. epoch is the value of SOURCE_DATE_EPOCH, in seconds since 1970, or
// "" for the current time. The page generator's own default is not used, because it depends on the time zone.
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
