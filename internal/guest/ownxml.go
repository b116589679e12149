package guest

import (
	"cmp"
	"context"
	"encoding/xml"
	"html"
	"io"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/textfile"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/record"
)

// OwnXML is a definition that the operator has written. It is trusted, and so it is not filtered.
type OwnXML struct{ domain }

// declarationPattern finds the line that names an encoding, which editors do not keep true.
var declarationPattern = regexp.MustCompile(`^<\?xml\s[^>]*>`)

// ReadOwnXML reads a definition in UTF-8, or in UTF-16 with a byte order mark.
func ReadOwnXML(from io.Reader) (*OwnXML, error) {
	text, err := textfile.Read(from, record.DefinitionBytesMax)
	if err != nil {
		return nil, err
	}
	text = declarationPattern.ReplaceAllString(strings.TrimSpace(text), "")
	if !strings.HasPrefix(strings.TrimSpace(text), "<") {
		return nil, fault.New(fault.Usage, "it does not begin with XML: save only the standard output of --print-xml")
	}
	var root struct {
		XMLName xml.Name `xml:"domain"`
	}
	d, parseErr := parseDomain(text)
	rootErr := xml.Unmarshal([]byte(text), &root)
	if err := cmp.Or(rootErr, parseErr); err != nil {
		return nil, fault.New(fault.Usage, "it is no definition of a libvirt domain: %w", err)
	}
	return &OwnXML{d}, nil
}

// name returns the name that the operator has chosen, if any.
func (o *OwnXML) name() string {
	if o == nil {
		return ""
	}
	return strings.TrimSpace(o.Name)
}

// ownDefinition checks the XML that the operator has given to a start, and returns it with the guest's name, UUID and
// label. libvirt's hook recognizes the guest by those.
func (s *starter) ownDefinition(ctx context.Context) (string, error) {
	if err := s.checkOwnTakesEffect(ctx); err != nil {
		return "", err
	}
	d, err := s.labelOwn()
	if err != nil {
		return "", err
	}
	if err := s.checkOwnDisks(d); err != nil {
		return "", err
	}
	return d.text, s.checkOwnFirmware(ctx, d)
}

// checkOwnTakesEffect fails if a start would not use the operator's XML: the guest is active, or has saved memory.
func (s *starter) checkOwnTakesEffect(ctx context.Context) error {
	if s.options.DryRun {
		return nil
	}
	if s.active() {
		return fault.New(fault.Busy, "%s is %s already: shut it down, or leave --xml out", s.local.Name, s.local.state)
	}
	if !s.atHome() {
		return nil
	}
	if saved, err := s.local.handle.HasManagedSave(ctx); err != nil || !saved {
		return err
	}
	return fault.New(fault.Busy, "%s has saved memory, which brings its own definition: discard that with `%s`, or leave --xml out",
		s.local.Name, prose.Words("virsh", "managedsave-remove", s.local.Name))
}

// labelOwn gives the operator's XML the guest's name, UUID, label and error policy, in place of any that it has.
func (s *starter) labelOwn() (domain, error) {
	own, as := s.options.Own, s.result
	if id := strings.TrimSpace(own.UUID); id != "" && !strings.EqualFold(id, as.UUID) {
		return domain{}, fault.New(fault.Usage, "the XML has the UUID %.40q, but the guest of %s has %s: if it is the right file, remove its <uuid>", id, s.dir.name, as.UUID)
	}
	if err := definition.CheckName(as.Name); err != nil {
		return domain{}, err
	}

	const metadata = "domain metadata"
	// First remove the error policies that Tidemark has set. Only the old label tells them from the user's.
	text := withPolicy(own.text, "")
	text = withoutElements(text, "domain name", "domain uuid", labelPath, metadata+" {urn:tidemark:move:1}move")

	identity := "<name>" + html.EscapeString(as.Name) + "</name><uuid>" + as.UUID + "</uuid>"
	lacksMetadata := withoutElements(text, metadata) == text
	if lacksMetadata {
		identity += "<metadata/>"
	}
	text = withFirstChild(text, "domain", identity)
	text = withFirstChild(text, metadata, s.label().XML())
	text = s.withNotes(text)
	return parseDomain(withPolicy(text, s.permits.policy(s.label())))
}

// checkOwnDisks checks the disks of d, the XML that the operator has given to a start. It refuses XML that has other
// disks in place of the guest's images, as from before `guest protect`, because those disks are outdated. For a clone,
// it refuses the images of the original, which the clone's permit does not cover. It warns of disks that are left out
// or unprotected.
func (s *starter) checkOwnDisks(d domain) error {
	const remedy = "take the <disk> elements from the output of --print-xml"
	next := record.Record{Disks: d.disks(d.label())}
	for _, k := range d.Disks {
		name, found := k.Source.export()
		if found && s.isCopy && name.DirectoryName.String() == s.stored.Directory {
			return fault.New(fault.Usage, "the XML names %s, which is a disk of the original guest: %s", name, remedy)
		}
	}

	for _, had := range s.newest().Disks {
		kept := slices.ContainsFunc(next.Disks, func(k record.Disk) bool { return k.Image == had.Image })
		replaced := slices.Contains(next.Disks, record.Disk{Target: had.Target}) // by a disk that is no image
		switch {
		case had.Image == "", kept:
		case replaced, len(d.ownDisks()) == 0:
			return fault.New(fault.Usage, "the XML does not take the disk %s from %s at the socket %s: %s",
				had.Target, s.dir.name.Join(had.Image), d.label().Gateway, remedy)
		default:
			s.warn("the XML leaves out %s, which was the disk %s", s.dir.name.Join(had.Image), had.Target)
		}
	}

	s.result.Unprotected = next.Unprotected()
	if len(s.result.Unprotected) > 0 {
		s.warn("these disks of the XML are not protected: %s", strings.Join(s.result.Unprotected, ", "))
	}
	return s.dir.checkDisks(next)
}

// checkOwnFirmware fails if d, the XML that the operator has given to a start, would use the firmware files of another
// domain, existing or undefined. The hook would overwrite those files with the guest's state.
func (s *starter) checkOwnFirmware(ctx context.Context, d domain) error {
	domains, err := s.host.domains(ctx)
	if err != nil {
		return err
	}
	file := d.nvramFile()
	for _, other := range domains {
		if other.UUID != d.UUID && file != "" && other.nvramFile() == file {
			return fault.New(fault.Exists, "the domain %s uses the file %s: name another in the XML's <nvram>", other.Name, file)
		}
	}
	uses := &definition.Definition{UEFI: strings.HasPrefix(file, nvramStem(d.Name)), TPM: d.tpmFile() != ""}
	return checkLeftovers(ctx, s.host.Conn.Files(), uses, s.result, s.local.domain)
}

// withOwnDisks returns r with the further disks that the operator's definition has.
func (s *starter) withOwnDisks(r record.Record) record.Record {
	if own := s.options.Own; own != nil {
		further := slices.DeleteFunc(own.disks(s.label()), func(k record.Disk) bool { return slices.Contains(r.Disks, k) })
		r.Disks = slices.Concat(r.Disks, further)
	}
	return r
}
