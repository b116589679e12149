package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/spelling"
)

// unknownCommand is the error for a word that names no subcommand of parent.
func unknownCommand(parent *cobra.Command, word string) error {
	hint := ""
	if meant := meantCommands(parent, word); len(meant) > 0 {
		hint = ` (did you mean "` + strings.Join(meant, `" or "`) + `"?)`
	}
	return fmt.Errorf("unknown command %q for %q%s", word, parent.CommandPath(), hint)
}

// meantCommands prefers a synonym, then a command of that name further down, then the nearest spelling.
func meantCommands(parent *cobra.Command, word string) []string {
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
	slices.SortStableFunc(deeper, func(a, b string) int { return strings.Count(a, " ") - strings.Count(b, " ") })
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

// helpTopic rejects arguments of `help` that name no command.
func helpTopic(help *cobra.Command, args []string) error {
	if cmd, rest, _ := help.Root().Find(args); cmd.HasSubCommands() && len(rest) > 0 { // Find's error adds nothing
		return unknownCommand(cmd, rest[0])
	}
	return nil
}
