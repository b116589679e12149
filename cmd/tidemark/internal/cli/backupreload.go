package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
)

func newBackupReload(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "reload", Short: "Add repositories to the running nodes, and list those of each", Args: takes(0, 0),
		SuggestFor: []string{"add", "repo", "repos"},
		Long: `Makes each node look for new repositories: the files backup-repos/NAME.toml or .yaml in
its data folder, and the key backup-repo of its --config file. A wrong file changes
nothing; the command says why, and exits with 1. No repository is contacted.

A node also looks on SIGHUP, and when it is asked for a name that it does not know.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			nodes, err := s.ReloadRepos(ctx)
			if err != nil {
				return err
			} else if len(nodes) == 0 {
				return fault.New(fault.Timeout, "no node that hosts directories answers")
			}
			var problems []string
			for _, n := range nodes {
				for _, name := range slices.Sorted(maps.Keys(n.Problems)) {
					problems = append(problems, "node "+n.Node+": "+n.Problems[name])
				}
			}
			err = c.Show(nodes, func(t *term.Table) {
				t.Row("NODE", "REPOSITORIES", "FOLDER")
				for _, n := range nodes {
					t.Row(n.Node, strings.Join(n.Repos, ", "), n.Folder)
				}
			})
			if len(problems) > 0 {
				return fmt.Errorf("not used: %s", strings.Join(problems, "; "))
			}
			return err
		}),
	}
}

// backupRepos returns the values that the setting --backup-repo of `serve` would have after a restart. It reads the
// configuration file again, but a flag or an environment variable overrides the file. Together with an error, it still
// returns the values from the flag or the variable. It is an error if the file has a value that they override.
func (s *settings) backupRepos() ([]string, error) {
	const key = "backup-repo"
	var fixed []string // from the flag or the environment
	source := s.origins[key].Source
	if source == config.FromFlag || source == config.FromEnvironment {
		fixed, _ = s.flags.GetStringArray(key) // serve has that flag
	}
	if s.file == "" {
		return fixed, nil
	}

	flags := settable(scratchServe())
	file, err := configfile.Read(s.file)
	if err == nil {
		_, err = config.Apply(flags, nil, file)
	}
	if err != nil {
		return fixed, server.ConfigError{File: s.file, Err: err}
	}

	inFile, err := flags.GetStringArray(key)
	if fixed == nil {
		return inFile, err
	}
	if slices.ContainsFunc(inFile, func(value string) bool { return !slices.Contains(fixed, value) }) {
		err = fmt.Errorf("%s: %s is overridden by the %s", s.file, key, source)
	}
	return fixed, err
}
