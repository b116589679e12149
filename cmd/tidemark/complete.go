package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/events"
)

// addCompletion prepares the commands for a shell's completion request. The placeholder in the help text determines the
// candidates for an argument or a flag.
func (c *cli) addCompletion(root *cobra.Command) {
	eachCommand(root, func(cmd *cobra.Command) {
		if cmd.ValidArgsFunction == nil && !isGroup(cmd) {
			cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
				return c.complete(cmd, placeholder(cmd.Use, len(args)), args, typed)
			}
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			var kind string
			kind, f.Usage = pflag.UnquoteUsage(f) // the shell would show the backquotes
			// This fails only for a flag that has its own function already.
			_ = cmd.RegisterFlagCompletionFunc(f.Name, func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
				if words := flagWords(f.Name); words != nil {
					return matching(words, typed, f.Value.Type() == "stringSlice")
				}
				return c.complete(cmd, kind, args, typed)
			})
		})
	})
}

// placeholder returns the word of a usage line that stands for argument n, or "".
func placeholder(use string, n int) string {
	use, _, _ = strings.Cut(use, " --")
	words := strings.Fields(use)[1:]
	if strings.Contains(use, "…") {
		n = min(n, len(words)-1)
	}
	if n >= len(words) {
		return ""
	}
	return words[n]
}

// flagWords returns the values of a flag that takes fixed words.
func flagWords(flag string) []string {
	var streams []string
	for _, s := range events.SiteStreams() {
		streams = append(streams, s.Name)
	}
	return map[string][]string{
		"output":                   {FormatTable, FormatJSON},
		"durability":               Durabilities(),
		"log-level":                {"debug", "info", "warn", "error"},
		"services":                 AllServices(),
		"direction":                {string(events.ReceiveAndSend), string(events.ReceiveOnly)},
		"by":                       {string(events.BalanceCount), string(events.BalanceSize), string(events.BalanceWrites)},
		"reads":                    {readsStrict, readsLenient},
		"cache":                    {CacheNone, CacheWriteback},
		"check":                    {"nagios"},
		"on-error":                 namesOf(events.ErrorPolicies(), func(p events.ErrorPolicy) string { return string(p) }),
		"stream":                   streams,
		"writethrough-until-flush": {"true", "false", "default"},
	}[flag]
}

// complete returns the candidates for a placeholder. It prints no errors: they would garble the prompt.
func (c *cli) complete(cmd *cobra.Command, kind string, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	switch {
	case strings.Contains(kind, "FILE"), kind == "LIST", kind == "file":
		return nil, cobra.ShellCompDirectiveDefault
	case kind == "DIR", kind == "folder":
		return nil, cobra.ShellCompDirectiveFilterDirs
	case kind == "FEATURE":
		return matching(events.Features(), typed, false)
	case c.checkFlags() != nil:
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	wait := c.timeouts.Completion
	if cmd.Flags().Changed("timeout") {
		wait = c.timeout
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), wait)
	defer cancel()
	found := make(chan []string, 1)
	go func() { // connecting cannot be cancelled
		s := c.client()
		defer s.Close()
		found <- nameSearch{s, strings.TrimPrefix(cmd.CommandPath(), "tidemark "), args, typed}.names(ctx, kind)
	}()
	select {
	case names := <-found:
		return matching(names, typed, strings.HasSuffix(kind, ",…"))
	case <-time.After(wait + RetryDelay): // partial results arrive just after the deadline
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
}

// matching returns the names that continue the typed text or, in a list, the text after its last comma.
func matching(names []string, typed string, isList bool) ([]string, cobra.ShellCompDirective) {
	head := ""
	if isList {
		head = typed[:strings.LastIndex(typed, ",")+1]
	}
	var matches []string
	directive := cobra.ShellCompDirectiveNoFileComp
	for _, name := range names {
		if !strings.HasPrefix(head+name, typed) {
			continue
		}
		matches = append(matches, head+name)
		if strings.HasSuffix(name, "/") || strings.HasSuffix(name, "@") {
			directive |= cobra.ShellCompDirectiveNoSpace
		}
	}
	slices.Sort(matches)
	return slices.Compact(matches), directive
}
