package check

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// messageTolerance is how long a site may take to tell a cause whose alert waits for at most a minute.
const messageTolerance = 150 * time.Second

var splitEnded = regexp.MustCompile(`(?m)^(ENDED|No longer reported).*two sites have different versions.*$`)

// AuditMessages lets time pass. Each site that sends messages must then have told the critical causes that have lasted, and
// must not have called a split brain ended while both of its primaries remain. It reads what no step has taken from the inbox.
func (c *Checker) AuditMessages(in *world.Inbox, wait func(time.Duration)) {
	began, known := c.world.Now(), len(in.Messages)
	before := c.statuses()
	wait(messageTolerance)
	after := c.statuses()
	for _, st := range after {
		i := slices.IndexFunc(before, func(earlier status) bool { return earlier.site == st.site })
		if i < 0 || !c.world.UnchangedSince(began) || !st.deliversMessages() {
			continue
		}
		c.demandTold(before[i], st, messagesOf(st.site, in.Messages))
		for _, line := range splitEnded.FindAllString(strings.Join(messagesOf(st.site, in.Messages[known:]), ""), -1) {
			for _, row := range st.Directories {
				if strings.Contains(line, row.Directory) && primariesOf(row.Directory, before) > 1 && primariesOf(row.Directory, after) > 1 {
					c.fail(wrongMessage, "%s has two primaries, but %s has sent: %s", row.Directory, st.site.Name, line)
				}
			}
		}
	}
}

func (c *Checker) statuses() (all []status) {
	for _, s := range c.world.Sites {
		if st, err := c.status(s); err == nil {
			all = append(all, st)
		}
	}
	return all
}

// deliversMessages reports whether a site has a receiver, which takes its messages.
func (st status) deliversMessages() bool {
	failing := slices.ContainsFunc(st.Causes, func(cause overview.Cause) bool { return cause.Condition == condition.NotifyFailing })
	return slices.Contains(st.site.Flags, "--notify") && !failing
}

func messagesOf(s *world.Site, all []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(m string) bool {
		return !strings.HasPrefix(m, "Tidemark "+s.Name+" ")
	})
}

// demandTold checks that the last message names each lasting cause, and that an unreachable peer was news.
func (c *Checker) demandTold(before, after status, messages []string) {
	for _, cause := range after.Causes {
		lasts := slices.ContainsFunc(before.Causes, func(b overview.Cause) bool { return b.Condition == cause.Condition && b.Command == cause.Command })
		row := cause.Condition.Row()
		if !lasts || row.Rank.Severity() != condition.Critical || row.For > time.Minute {
			continue
		}
		name := "\nCondition: " + string(cause.Condition)
		if len(messages) == 0 {
			c.fail(wrongMessage, "%s has sent no message about %s", after.site.Name, cause.Condition)
		} else if last := messages[len(messages)-1]; !strings.Contains(last, name) && !strings.Contains(last, "not fit") {
			c.fail(wrongMessage, "the last message of %s lacks %s:\n%s", after.site.Name, cause.Condition, last)
		}
		if strings.Contains(cause.Command.String(), "mirror peer list") && !strings.Contains(strings.Join(messages, ""), "mirror peer list") {
			c.fail(wrongMessage, "%s has not sent that it does not reach its peer: %s", after.site.Name, cause.Message)
		}
	}
}

func primariesOf(directory string, sites []status) (n int) {
	for _, st := range sites {
		if slices.ContainsFunc(st.Directories, func(row overview.Row) bool {
			return row.Directory == directory && row.Role == events.Master && row.Replaced == nil
		}) {
			n++
		}
	}
	return n
}
