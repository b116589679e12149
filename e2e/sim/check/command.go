package check

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/internal/base/prose"
)

// aftermath is how long after a fault a site may still fail a request.
const aftermath = time.Minute

// The exit codes from exitUsage to exitRefused say that a command was not carried out.
const (
	exitUsage   = 2
	exitExists  = 4
	exitRefused = 5
	exitTimeout = 6
)

// command is a command line that the operator has typed.
type command struct {
	*world.Process
	site  *world.Site
	words []string
	began time.Time
}

// is reports whether the command begins with the words of one of some verbs.
func (cmd *command) is(verbs ...string) bool {
	line := strings.Join(cmd.words, " ") + " "
	return slices.ContainsFunc(verbs, func(verb string) bool { return strings.HasPrefix(line, verb+" ") })
}

func (cmd *command) has(flag string) bool { return slices.Contains(cmd.words, flag) }

// flag returns the value of a flag, or "".
func (cmd *command) flag(name string) string {
	for i, word := range cmd.words {
		if value, found := strings.CutPrefix(word, name+"="); found {
			return value
		}
		if word == name && i+1 < len(cmd.words) {
			return cmd.words[i+1]
		}
	}
	return ""
}

// flagWithoutValue matches those flags of the modelled commands that the next word does not belong to.
var flagWithoutValue = regexp.MustCompile(`=|^--(force|yes|wait|dry-run|all|allow-shrink|conflicts|replace|freeze|discard|ended|with-snapshots)$`)

// word returns a word that is neither a flag nor its value, counted from zero, or "".
func (cmd *command) word(n int) string {
	for i := 0; i < len(cmd.words); i++ {
		switch word := cmd.words[i]; {
		case !strings.HasPrefix(word, "-") && n == 0:
			return word
		case !strings.HasPrefix(word, "-"):
			n--
		case !flagWithoutValue.MatchString(word):
			i++
		}
	}
	return ""
}

func (cmd *command) String() string {
	return "`" + cmd.site.Name + ": " + prose.Words(cmd.words...) + "`"
}

// Start starts a command of the operator at a site. The function that it returns waits for the command and its checks.
func (c *Checker) Start(site *world.Site, words []string) (wait func() *world.Process) {
	cmd := &command{site: site, words: words, began: c.world.Now()}
	checks := []func(){c.expectDryRun(cmd), c.expectLatest(cmd), c.expectChoices(cmd), c.expectRemoval(cmd)}
	if !cmd.has("--dry-run") {
		checks = append(checks, c.expectRename(cmd), c.expectExport(cmd), c.expectChanges(cmd), c.expectMoment(cmd), c.expectBackup(cmd), c.expectWish(cmd),
			c.expectGuests(cmd), c.expectMove(cmd), c.expectGivenUp(cmd))
	}
	if cmd.endsPromises() {
		c.promises = nil
	}
	at := c.world.Operator
	if site.Hypervisor.On() && (cmd.is("guest", "plan") || cmd.has("--plan")) {
		at = site.Nodes[0]
	}
	cmd.Process = at.Start(append([]string{"--context", site.Name, "--no-progress"}, words...)...)
	c.running = append(c.running, cmd)
	checked := make(chan struct{})
	go func() {
		defer close(checked)
		cmd.Wait()
		c.world.Logf("operator", "%s exits with %d\n%s%s", cmd, cmd.Code, &cmd.Stdout, &cmd.Stderr)
		for _, check := range checks {
			if check != nil {
				check()
			}
		}
		c.running = slices.DeleteFunc(c.running, func(other *command) bool { return other == cmd })
	}()
	return func() *world.Process { <-checked; return cmd.Process }
}

// Interrupt kills the commands that are running.
func (c *Checker) Interrupt() {
	for _, cmd := range c.running {
		cmd.Kill()
	}
}

// calmSince reports whether no fault can explain a failure after a time.
func (c *Checker) calmSince(t time.Time) bool { return c.world.HealthySince(t.Add(-aftermath)) }

// refused reports whether a command has certainly changed nothing.
func (c *Checker) refused(cmd *command) bool {
	return cmd.Code >= exitUsage && cmd.Code <= exitRefused && c.undisturbed(cmd)
}

// undisturbed reports whether neither a fault nor another command can have undone or hidden the work of a command.
func (c *Checker) undisturbed(cmd *command) bool {
	return c.calmSince(cmd.began) && len(c.running) == 1
}

// expectDryRun demands that a command succeeds if its dry run has just passed. Like the other functions of its kind, it is
// called before the command, and returns what to call after it, or nil.
func (c *Checker) expectDryRun(cmd *command) func() {
	dry, alone := c.dryRun, len(c.running) == 0
	c.dryRun = nil
	return func() {
		needsOperator := strings.Contains(cmd.Stdout.String(), "you have to run a command there") // which no scenario does
		hasProblems := strings.Contains(cmd.Stdout.String(), `"problems": [`+"\n")                // which stop no forced move
		foreseesFailure := hasProblems || strings.Contains(cmd.Stdout.String(), "will not come up")
		if cmd.Code == 0 && cmd.has("--dry-run") && alone && !needsOperator && !foreseesFailure {
			c.dryRun = cmd
		}
		if dry == nil || cmd.Code == 0 || cmd.Code == world.Killed || !c.world.UnchangedSince(dry.began) {
			return
		}
		if slices.ContainsFunc(c.world.Hosts, func(h *world.Host) bool { return h.Disk.Syncs.Fail }) { // only a write shows that
			return
		}
		// No plan can tell whether guests will write faster than a limit, so it only names the limit.
		const limit = "`mirror set --bandwidth` limits it"
		bothNameLimit := strings.Contains(dry.Stdout.String(), limit) && strings.Contains(cmd.Stderr.String(), limit)
		if cmd.Code == exitTimeout && bothNameLimit {
			return
		}
		if strings.Replace(dry.String(), " --dry-run", "", 1) == cmd.String() {
			c.fail(wrongDryRun, "the dry run has passed, but %v", cmd.Err())
		}
	}
}
