package guest

import (
	"cmp"
	"context"
	"encoding/xml"
	"html"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/guest/hypervisor"
)

// The error policies that Tidemark gives to disks.
const (
	policyStop   = "stop"
	policyReport = "report"
)

// noPolicies in a label says that none is Tidemark's.
const noPolicies = "none"

// watcherFile, among a host's permits, says that the host has a watcher.
const watcherFile = "watcher"

// resumable reports whether the host's watcher resumes a domain with this label after a disk error has paused it. It
// does not for a drill, which should fail rather than wait. Nor does it for a guest on a backup, because `backup serve`
// cannot confirm that a disk is as the guest left it.
func (l Label) resumable() bool { return !l.Drill && l.Backup == "" }

// policy returns the error policy for the disks of a guest at this host. The guest pauses at an error only if the host
// has a watcher that would resume it. Otherwise errors are reported to the guest.
func (p *permits) policy(l Label) string {
	if p.watched && l.resumable() {
		return policyStop
	}
	return policyReport
}

// ownPolicies returns the error policies that Tidemark has set and the user has not changed, as TARGET=POLICY.
func (d domain) ownPolicies() (all []string) {
	noted := strings.Fields(d.Metadata.Label.Policies)
	for _, k := range d.Disks {
		if slices.Contains(noted, k.policy()) {
			all = append(all, k.policy())
		}
	}
	return all
}

func (k domainDisk) policy() string { return k.Target.Dev + "=" + k.Driver.ErrorPolicy }

// takesPolicy reports whether qemu starts if the disk has an error policy. Its NVMe disks have none.
func (k domainDisk) takesPolicy() bool { return k.Target.Bus != "nvme" }

// OwnsPolicy reports whether the error policy of a disk in a domain's XML is Tidemark's.
func OwnsPolicy(text, target string) bool {
	d, err := parseDomain(text)
	return err == nil && slices.ContainsFunc(d.ownPolicies(), func(own string) bool { return strings.HasPrefix(own, target+"=") })
}

// withPolicy returns a domain's XML in which each protected disk has the given error policy, unless the user has chosen
// a policy for that disk. The domain's label lists the policies that were set, which tells them from the user's. An
// empty policy removes those that Tidemark has set. All other text stays, and unreadable XML is returned unchanged.
func withPolicy(text, policy string) string {
	d, err := parseDomain(text)
	if err != nil {
		return text
	}
	var noted []string
	own := d.ownPolicies()
	for i, k := range d.Disks {
		setByUser := k.Driver.ErrorPolicy != "" && !slices.Contains(own, k.policy())
		if setByUser {
			continue
		}
		k.Driver.ErrorPolicy = ""
		if policy != "" && k.takesPolicy() && k.Source.imageIn(d.label()) != "" {
			k.Driver.ErrorPolicy = policy
			noted = append(noted, k.policy())
		}
		d.Disks[i] = k
	}

	text = d.editDisks("driver", func(k domainDisk, tag string) string {
		return withAttribute(tag, "error_policy", k.Driver.ErrorPolicy)
	})
	return editTags(text, func(path, tag string) string {
		if path == labelPath {
			return withAttribute(tag, "policies", cmp.Or(strings.Join(noted, " "), noPolicies))
		}
		return tag
	})
}

// portable returns the domain's XML as the guest's record stores it: without the error policies that Tidemark has set.
// Another host that starts the guest may have no watcher to resume it, so each host chooses the policy itself.
func (d domain) portable() string {
	if d.verbatim {
		return d.text
	}
	return withPolicy(d.text, "")
}

// editDisks returns the domain's XML after edit has rewritten one start tag in each <disk>: that of the child element
// with the given name, such as "driver".
func (d domain) editDisks(child string, edit func(k domainDisk, tag string) string) string {
	disk := -1
	return editTags(d.text, func(path, tag string) string {
		switch path {
		case "domain devices disk":
			disk++
		case "domain devices disk " + child:
			return edit(d.Disks[disk], tag)
		}
		return tag
	})
}

// editTags passes each start tag of a document through edit. path has the names of the elements from the root on, with
// spaces between them. A text that cannot be read stays as it is.
func editTags(text string, edit func(path, tag string) string) string {
	const depthMax = 4 // bounds the cost of a stored definition
	var edited strings.Builder
	var path []string
	decoder := xml.NewDecoder(strings.NewReader(text))
	for {
		begin := decoder.InputOffset()
		token, err := decoder.Token()
		if err != nil {
			return text
		}
		part := text[begin:decoder.InputOffset()]
		switch token := token.(type) {
		case xml.StartElement:
			path = append(path, pathName(token.Name))
			if len(path) <= depthMax {
				part = edit(strings.Join(path, " "), part)
			}
		case xml.EndElement:
			path = path[:len(path)-1]
			if len(path) == 0 {
				return edited.String() + text[begin:]
			}
		}
		edited.WriteString(part)
	}
}

// pathName returns an element's name as paths have it: NAME, or {NAMESPACE}NAME.
func pathName(name xml.Name) string {
	return strings.TrimPrefix("{"+name.Space+"}", "{}") + name.Local
}

var attributePattern = regexp.MustCompile(`\s+([^\s=]+)\s*=\s*('[^']*'|"[^"]*")`)

// withAttribute sets an attribute in a start tag, or removes it if value is empty.
func withAttribute(tag, name, value string) string {
	// tag[begin:end] is replaced: the attribute if the tag has it, and else the empty text before the tag's end.
	begin := len(strings.TrimRight(tag, "/>"))
	end := begin
	for _, at := range attributePattern.FindAllStringSubmatchIndex(tag, -1) {
		foundName := tag[at[2]:at[3]]
		if foundName != name {
			continue
		}
		begin, end = at[0], at[1]
		foundValue := tag[at[4]+1 : end-1] // without its quotes
		if foundValue == value {
			return tag
		}
	}
	if value != "" {
		value = " " + name + `="` + html.EscapeString(value) + `"`
	}
	return tag[:begin] + value + tag[end:]
}

// applyPolicy gives a protected domain's disks the error policy that suits this host. The change takes effect at the
// domain's next start. It leaves a transient domain alone, and also a domain whose disk is being moved.
func (h Host) applyPolicy(ctx context.Context, handle *hypervisor.Domain) error {
	p, err := h.permits(ctx, handle.UUID())
	if err != nil {
		return err
	}
	if persistent, err := handle.Persistent(ctx); err != nil || !persistent {
		return err
	}
	// Define would overwrite any change made after this read, because libvirt cannot replace a definition conditionally.
	// So the definition is read last, directly before it is replaced.
	d, err := describe(ctx, handle, hypervisor.Inactive|hypervisor.Secure)
	if err != nil || !d.protected() || d.Metadata.Move.Stage != "" {
		return err
	}
	if text := withPolicy(d.text, p.policy(d.label())); text != d.text {
		_, err = h.Conn.Define(ctx, text)
	}
	return err
}
