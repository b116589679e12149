package overview

import (
	"slices"

	"tidemark/internal/status/condition"
)

// Cause is one problem, with all the warnings that it explains. Its keys are part of the interface.
type Cause struct {
	Condition condition.Name `json:"condition"`
	// Rank and Severity are those of its worst warning.
	Rank     condition.Rank     `json:"-"`
	Severity condition.Severity `json:"severity"`
	// What is a site, a node, a directory, or several directories with their number.
	What    string `json:"what"`
	Message string `json:"message"`
	// Advice is the remedy in words, and may be empty. It leads up to Command, which is one line for a shell.
	Advice  string `json:"advice,omitempty"`
	Command string `json:"command"`
	// Directories are those that it concerns, by name.
	Directories []string `json:"directories,omitempty"`
	// Warnings are its own, and Consequences those that end with it.
	Warnings     []Warning `json:"-"`
	Consequences []Warning `json:"-"`
}

// Causes groups the survey's warnings, the worst first. Each warning belongs to exactly one cause.
func (s Survey) Causes(warnings []Warning) (all []Cause) {
	for _, w := range warnings {
		i := slices.IndexFunc(all, func(c Cause) bool { return c.Condition == w.Condition && w.Directory != "" })
		if i < 0 {
			i, all = len(all), append(all, Cause{Condition: w.Condition, Rank: w.Rank, Severity: w.Severity, What: w.What, Message: w.Message, Advice: w.Do, Command: "tidemark status --all"})
		}
		if all[i].Warnings = append(all[i].Warnings, w); w.Directory != "" {
			all[i].Directories = append(all[i].Directories, w.Directory)
		}
	}
	return all
}
