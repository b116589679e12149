package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

// yesFlag defines --yes for a command that calls [cli.confirm].
func (c *cli) yesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.yes, "yes", false, "do not ask for confirmation (env TIDEMARK_YES)")
}

// planFlag defines --yes for a command that, in a script, only shows its plan unless --yes is given. TIDEMARK_YES does not
// replace the flag there.
func (c *cli) planFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.yes, "yes", false, "do not ask for confirmation")
}

// agreed reports whether the user has answered every question in advance.
func (c *cli) agreed() bool {
	variable := strings.ToLower(envOr("TIDEMARK_YES", ""))
	return c.yes || !slices.Contains([]string{"", "0", "false", "no", "n", "off"}, variable)
}

// asks reports whether [cli.confirm] would ask. Scripts are never asked.
func (c *cli) asks() bool { return !c.agreed() && c.Interactive() }

// confirm prints losses, the lines that say what the command would destroy, and asks the question. It returns an error
// unless the answer is yes. In a script, or with --yes or TIDEMARK_YES, it returns nil without asking. A person may
// think for a long time, so ctx must not have the deadline of --timeout.
func (c *cli) confirm(ctx context.Context, question string, losses ...prose.Text) error {
	if !c.asks() || c.Ask(ctx, question, losses...) {
		return nil
	}
	return fault.New(fault.Busy, "not confirmed, so nothing was changed; --yes skips the question")
}
