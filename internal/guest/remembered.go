package guest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/hints"
)

const (
	// A domain's name and startSuffix name its [rememberedStart] in runFolder. Operators remove that file to cancel it.
	startSuffix = ".start"
	// saveFolder has the memory that `virsh managedsave` has saved.
	saveFolder = "/var/lib/libvirt/qemu/save"

	// gaveUpFile has the time at which a start was last remembered. For gaveUpFor, further guests get only
	// hurriedTimeout: libvirt autostarts its domains one by one, and answers no client meanwhile.
	gaveUpFile     = runFolder + "/gave-up"
	gaveUpFor      = 30 * time.Second
	hurriedTimeout = 100 * time.Millisecond
)

// rememberedStart is a start that the hook has refused only for now, and that the watcher repeats.
type rememberedStart struct {
	Domain string `json:"domain"`
	UUID   string `json:"uuid"`
	Order  int    `json:"order"`
	// Permits are those that the host had. A later one comes from a move, which decides by itself whether the guest runs.
	Permits  []string `json:"permits"`
	Reason   string   `json:"reason"`
	ForPeers bool     `json:"for_peers,omitempty"`
	// Failed is set if waiting does not help any more. The start is then only reported.
	Failed bool `json:"failed,omitempty"`
}

func startFile(domain string) string { return path.Join(runFolder, domain+startSuffix) }

// commandFile exists while [Start] starts a domain. An operator has then decided, so no peer is awaited.
func commandFile(uuid string) string { return path.Join(runFolder, uuid+".command") }

// commanded reports whether the present start comes from [Start], and so from an operator. Start keeps a file in place
// while it starts the domain. An old file is ignored, because a killed command has left it.
func (h *hook) commanded() bool {
	info, err := os.Stat(h.files.path(commandFile(h.domain.UUID)))
	return err == nil && time.Since(info.ModTime()) < 2*launchTimeout
}

// rememberedStarts returns the guests' starts that the hook has refused and stored for the watcher, in the order of
// their first refusal.
func (root localFiles) rememberedStarts() (all []rememberedStart) {
	entries, _ := os.ReadDir(root.path(runFolder)) // it is missing until the hook has run
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), startSuffix) {
			continue
		}
		var s rememberedStart
		text, err := os.ReadFile(root.path(path.Join(runFolder, entry.Name())))
		if err == nil && json.Unmarshal(text, &s) == nil {
			all = append(all, s)
		}
	}
	slices.SortStableFunc(all, func(a, b rememberedStart) int { return cmp.Compare(a.Order, b.Order) })
	return all
}

// remember stores a refused start for the watcher, which repeats such starts in order. The start goes to the end of
// that order. If the domain already has a stored start, the new start replaces it and keeps its place.
func (root localFiles) remember(s rememberedStart) error {
	for _, other := range root.rememberedStarts() {
		s.Order = other.Order + 1
		if other.Domain == s.Domain {
			s.Order = other.Order
			break
		}
	}
	text, _ := json.Marshal(s) // plain data always encode
	return root.write(startFile(s.Domain), text)
}

func (root localFiles) forgetStart(domain string) error {
	return vfs.IgnoreMissing(os.Remove(root.path(startFile(domain))))
}

// passing reports whether waiting may end an error.
func passing(err error) bool {
	return fault.CodeOf(err) == fault.NotReady || fault.CodeOf(err) == fault.Timeout
}

// repeatable reports whether the watcher could later repeat the present start with a plain `virsh start`. It could not
// for a transient domain, which libvirt forgets, or for `virsh restore`, whose file libvirt does not name to the hook.
// The start of a drill is never repeated.
func (h *hook) repeatable() bool {
	d, stage := h.domain, h.stage()
	if d.label().Drill {
		return false
	}
	persistent := h.files.exists(path.Join(definitionFolder, d.Name+".xml"))
	if !persistent {
		return false
	}
	if stage == restoring {
		return h.files.exists(path.Join(saveFolder, d.Name+".save"))
	}
	return stage == starting
}

// startTimeout returns how long the hook lets a start wait for the gateway, the site and its peers. The wait is
// shortened for a possible autostart if another guest's start has just given up. libvirt autostarts its domains one by
// one and answers no client meanwhile, so full waits would add up.
func (h *hook) startTimeout() time.Duration {
	last, err := os.Stat(h.files.path(gaveUpFile))
	switch {
	case err != nil, time.Since(last.ModTime()).Abs() > gaveUpFor: // no start was remembered lately
		return h.timeout
	case !h.repeatable(), h.commanded(), h.files.exists(startFile(h.domain.Name)): // it is no autostart
		return h.timeout
		// The operator has raised the timeout, and so prefers waiting. The wait is shortened less.
	case h.timeout > HookTimeoutDefault:
		return min(h.timeout, briefTimeout)
	}
	return min(h.timeout, hurriedTimeout)
}

// conclude returns the hook's answer to libvirt for an operation that has ended with err. If waiting may cure err, it
// stores the start, so that the host's watcher repeats it. If the start needs an operator (h.obstacle), it is stored as
// failed, so that the watcher reports it. Only a start that the watcher could repeat is stored. Any other outcome
// removes the domain's stored start, except for a successful "restore", which "prepare" follows.
func (h *hook) conclude(ctx context.Context, operation string, err error) error {
	d := h.domain
	if operation == "restore" {
		if err == nil { // "prepare" follows
			return nil
		}
		// libvirt does not call the hook with "release" after a refused restore. So reset the stage here, because the next
		// start may be a plain one.
		defer func() { _ = h.enter(starting) }()
	}

	// This may be an autostart, whose refusal no operator sees. The watcher reports the stored failure.
	if h.obstacle != "" && h.repeatable() {
		failed := rememberedStart{Domain: d.Name, UUID: d.UUID, Permits: h.permits.names, Reason: h.obstacle, Failed: true}
		return errors.Join(err, h.files.remember(failed))
	}
	if !passing(err) {
		return errors.Join(err, h.files.forgetStart(d.Name))
	}

	refusal := prose.Sprintf("%s %s: %s", d.Name, notYet, err)
	if h.peerWait != "" {
		refusal += ". If you know that it runs nowhere else, use `" + hints.Command("guest", "start", d.label().Directory) + "`"
	}
	if !h.repeatable() {
		return errors.Join(fault.New(fault.NotReady, "%s. Repeat the command later", refusal), h.files.forgetStart(d.Name))
	}

	// This file shortens the wait of the next guests (see startTimeout). If it cannot be written, they only wait longer.
	_ = h.files.Touch(ctx, gaveUpFile)
	start := rememberedStart{Domain: d.Name, UUID: d.UUID, Permits: h.permits.names, Reason: err.Error(), ForPeers: h.peerWait != ""}
	if err := h.files.remember(start); err != nil {
		return fault.New(fault.NotReady, "%s. Repeat the command later, because the start cannot be remembered: %w", refusal, err)
	}
	if !h.permits.watched {
		refusal += ". No watcher has run at this host yet, so enable it or repeat the command later"
	}
	return fault.New(fault.NotReady, "%s. tidemark-guest-watch.service starts it as soon as it can, unless you cancel that with `%s`",
		refusal, prose.Words("rm", startFile(d.Name)))
}
