package check

import (
	"cmp"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"

	"tidemark/e2e/sim/script"
	"tidemark/e2e/sim/world"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

var (
	onlyShows  = regexp.MustCompile(`^tidemark (--\S+ \S+ )*(help|df|history \S+/|(\w+ ){0,2}(status|list|info|nodes|dirmap|daemons|available)\b)`)
	hasBlank   = regexp.MustCompile(` [A-Z/]{3,}( |$)`)
	onlyIfGone = regexp.MustCompile(`gone|for good`)
)

// followAdvice pastes the command for a site's first problem. If that only shows something, or refuses and offers others,
// the operator chooses one of the commands on offer.
func (c *Checker) followAdvice(st status) {
	cause := st.Causes[0]
	// A full disk can damage a NATS store. After its repair, the advice is to check the disk and delete the old files.
	if _, folder, found := strings.Cut(cause.Message.String(), "repaired from the others; the old files are in "); found && c.world.DisksFilled() {
		c.world.Logf("operator", "deletes %s: %v", folder, os.RemoveAll(folder))
		return
	}
	isOff := []condition.Name{condition.GuestUnwatched, condition.GuestNotStarted, condition.GuestAwaitsSite, condition.GuestAwaitsPeers}
	if slices.Contains(isOff, cause.Condition) && slices.ContainsFunc(cause.Directories, c.startsByItself) {
		return
	}
	if cause.Condition == condition.GuestUnwatched { // all watchers run, so the guest is off
		for _, name := range cause.Directories {
			c.Start(c.Primary(name), []string{"guest", "start", name})()
		}
		return
	}
	if c.pasteVirsh(cause.Advice.String() + " " + cause.Command.String()) {
		return
	}
	_, line := firstLine(cause.Command.String())
	output, done := c.paste(st.site, line)
	if done && slices.ContainsFunc(line, changesSomething) {
		return
	}
	if done {
		output = ""
		for _, a := range st.Attention {
			if a.Condition == cause.Condition {
				output += a.Do.String() + "\n"
			}
		}
	}
	if choices := offeredLines(output); len(choices) > 0 {
		c.paste(st.site, choices[rand.N(len(choices))])
	}
}

// offeredLines returns the command lines in a text that change something, and that can be pasted as they are. It leaves
// out those that are only for a site that is gone for good, because none is.
func offeredLines(text string) (lines [][]hints.Step) {
	for rest := range strings.Lines(text) {
		for {
			rest = strings.TrimSpace(rest)
			before, line := firstLine(rest)
			if line == nil {
				break
			}
			rest = rest[len(before):]
			for range line {
				_, rest, _ = strings.Cut(rest, "tidemark ")
			}
			unfit := slices.ContainsFunc(line, func(s hints.Step) bool {
				return hasBlank.MatchString(s.String()) || s.Is("mirror peer remove", "cluster remove") ||
					onlyIfGone.MatchString(before) && !strings.Contains(before, "if it runs")
			})
			if !unfit && slices.ContainsFunc(line, changesSomething) {
				lines = append(lines, line)
			}
		}
	}
	return lines
}

func changesSomething(s hints.Step) bool {
	return !onlyShows.MatchString(s.String()) && !s.Has("--dry-run")
}

// paste runs commands that && joins, and returns the output of the last one that ran.
func (c *Checker) paste(at *world.Site, line []hints.Step) (output string, done bool) {
	for _, step := range line {
		words, err := script.Split(step.String())
		if err != nil {
			c.fail(badAdvice, "`%s`: %v", step, err)
			return "", false
		}
		site := at
		if i := slices.Index(words, "--context"); i > 0 && i+1 < len(words) {
			site = cmp.Or(c.world.Site(words[i+1]), at)
			words = slices.Delete(words, i, i+2)
		}
		p := c.Start(site, words[1:])()
		if p.Code == exitUsage {
			c.fail(badAdvice, "%s advises a command that is not valid: %v", at.Name, p.Err())
		}
		if output = p.Stdout.String() + p.Stderr.String(); p.Code != 0 {
			return output, false
		}
	}
	return output, true
}
