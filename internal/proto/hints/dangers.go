package hints

import "slices"

// Harm is what a command can cost.
type Harm int

// The kinds of harm.
const (
	// Deletes is the loss of what may be the only copy of something.
	Deletes Harm = iota
	// Overrules is the choice of one site's history over another's. It costs nothing unless they differ.
	Overrules
	// Abandons is the end of waiting for a node or a client, which may return with writes.
	Abandons
)

// Danger is a command that can destroy something.
type Danger struct {
	Command string
	Harm    Harm
	// Flags has those of which one must be given for the harm. If it is empty, none is needed.
	Flags []string
}

// Dangers returns the table of all commands that can destroy something. The table decides which commands ask for
// confirmation on a terminal, and which commands a status never offers for pasting. It omits `mend`, `cluster rescue`,
// `failover` and `failback`, because these show a plan and ask by themselves.
func Dangers() []Danger {
	return []Danger{
		{"backup remove", Deletes, nil},
		{"client evict", Abandons, nil},
		{"cluster remove", Abandons, nil},
		{"cluster remove", Deletes, []string{"force"}},
		{"dir remove", Deletes, nil},
		{"drill forget", Deletes, nil},
		{"guest retire", Deletes, []string{"delete"}},
		{"history set", Deletes, []string{"keep", "keep-bytes"}},
		{"image remove", Deletes, nil},
		{"image resize", Deletes, []string{"allow-shrink"}},
		{"journal discard", Deletes, nil},
		{"journal reset", Deletes, []string{"discard", "local"}},
		{"mark", Deletes, []string{"remove"}},
		{"mark remove", Deletes, nil},
		{"mirror peer remove", Deletes, nil},
		{"mirror promote", Overrules, []string{"force"}},
		{"mirror remove", Deletes, nil},
		{"mirror resync", Overrules, nil},
		{"mirror set", Deletes, []string{"retain", "keep-removed", "delay"}},
		{"mirror trash remove", Deletes, nil},
		{"pool remove", Deletes, nil},
		{"restore", Deletes, []string{"at"}},
		{"scrub", Deletes, []string{"trust"}},
		{"snap remove", Deletes, nil},
		{"snap rollback", Deletes, nil},
	}
}

// AppliesWith reports whether the command is dangerous with the flags that are given.
func (d Danger) AppliesWith(given func(flag string) bool) bool {
	return len(d.Flags) == 0 || slices.ContainsFunc(d.Flags, given)
}

// Destroys reports whether the command can give something up for good. It ignores commands that only choose one site's
// history over another's ([Overrules]). What those give up depends on the two histories, so their [Remedy] says it.
func (s Step) Destroys() bool {
	given := func(flag string) bool { return s.Has("--" + flag) }
	return slices.ContainsFunc(Dangers(), func(d Danger) bool {
		return d.Harm != Overrules && s.Is(d.Command) && d.AppliesWith(given)
	})
}
