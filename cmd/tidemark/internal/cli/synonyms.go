package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
)

// synonym adds to a command a spelling that other commands use for the same thing, such as --bandwidth for --limit. It
// translates that spelling into the command's own spelling, which scripts use and which stays in the help.
type synonym func(*cobra.Command)

// synonyms returns, by command name, the additional spellings of flags, arguments and verbs that make a command
// consistent with the others.
func synonyms() map[string][]synonym {
	return map[string][]synonym{
		"access revoke":        {alsoRemove},
		"backup verify":        {waitsAnyway},
		"context add":          {sameFlag("replace", "force")},
		"context export":       {sameFlag("replace", "force")},
		"flatten":              {waitsAnyway},
		"job cancel":           {waitsAnyway},
		"job limit":            {rateAsFlag},
		"job pivot":            {waitsAnyway},
		"journal disconnect":   {clientAsArgument},
		"journal set":          {sameFlag("max-bytes", "limit")},
		"mirror resync":        {sameFlag("keep-conflicts", "keep-refused")},
		"mirror set":           {sameFlag("bandwidth", "limit")},
		"mirror verify":        {waitsAnyway},
		"restore":              {waitsAnyway},
		"schedule create":      {sameFlag("repo", "backup"), sameFlag("bandwidth", "backup-bandwidth")},
		"snap limit clear":     {alsoRemove},
		"webhook dead discard": {alsoRemove},
	}
}

// addSynonyms gives the commands their additional spellings of flags, arguments and verbs. It must run after all other
// code that wraps commands. Its wrappers are then the outermost, so the other wrappers see only a command's own
// spelling.
func addSynonyms(root *cobra.Command) {
	all := synonyms()
	eachCommand(root, func(cmd *cobra.Command) {
		for _, add := range all[commandName(cmd)] {
			add(cmd)
		}
	})
}

func alsoRemove(cmd *cobra.Command) { cmd.Aliases = append(cmd.Aliases, "remove", "rm") }

// sameFlag returns a synonym that gives one of a command's flags a second name. The parameter own is the flag's
// existing name, and usual is the name to add.
func sameFlag(usual, own string) synonym {
	return func(cmd *cobra.Command) {
		f := cmd.Flags().Lookup(own)
		usage := "the same as --" + own
		if kind, _ := pflag.UnquoteUsage(f); strings.Contains(f.Usage, "`") {
			usage = "the same `" + kind + "` as --" + own
		}
		alias := cmd.Flags().VarPF(flagSynonym{Value: f.Value, flags: cmd.Flags(), own: own}, usual, "", usage)
		alias.NoOptDefVal = f.NoOptDefVal
	}
}

// flagSynonym is a value that sets another flag, which then counts as given.
type flagSynonym struct {
	pflag.Value
	flags *pflag.FlagSet
	own   string
}

// Set implements [pflag.Value]. Its error does not name the other flag.
func (s flagSynonym) Set(text string) error {
	err := s.flags.Set(s.own, text)
	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return invalid.Unwrap()
	}
	return err
}

// waitsAnyway adds --wait to a command that waits by default, so that it accepts the same flag as the commands that do
// not. If the command has --async, --wait=false means --async. Otherwise --wait=false is refused.
func waitsAnyway(cmd *cobra.Command) {
	flags := cmd.Flags()
	wait := flags.Bool("wait", false, "wait until it has ended, as it does by default")
	if cmd.Args == nil {
		cmd.Args = cobra.ArbitraryArgs
	}
	cmd.Args = cobra.MatchAll(cmd.Args, func(*cobra.Command, []string) error {
		switch {
		case !flags.Changed("wait"):
		case flags.Changed("async"):
			return errors.New("give either --wait or --async")
		case flags.Lookup("async") != nil:
			return flags.Set("async", strconv.FormatBool(!*wait))
		case !*wait:
			return fmt.Errorf("%s always waits", cmd.Name())
		}
		return nil
	})
}

// rateAsFlag lets the user give the rate of `job limit` as --bandwidth, in place of the last argument.
func rateAsFlag(cmd *cobra.Command) {
	var rate flagvalue.Rate
	cmd.Flags().Var(&rate, "bandwidth", "the same as RATE")
	translateArguments(cmd, func(args []string) []string {
		if !cmd.Flags().Changed("bandwidth") {
			return args
		}
		return append(args[:len(args):len(args)], strconv.FormatUint(uint64(rate), 10))
	})
}

// clientAsArgument lets a second argument stand for --client, as in `client evict`.
func clientAsArgument(cmd *cobra.Command) {
	cmd.Long += "\n\nThe ID may also follow the directory, without --client."
	translateArguments(cmd, func(args []string) []string {
		if len(args) != 2 || cmd.Flags().Changed("client") {
			return args
		}
		_ = cmd.Flag("client").Value.Set(args[1]) // any text is valid
		return args[:1]
	})
}

// translateArguments passes a command's arguments through translate, both for their validation and for the run.
func translateArguments(cmd *cobra.Command, translate func([]string) []string) {
	check, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, args []string) error { return check(cmd, translate(args)) }
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, translate(args)) }
}
