package confine

import (
	"net"
	"os"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/hints"
)

// rights are those of a domain at one listener.
type rights struct {
	domain
	server  net.Addr
	granted func(uuid string, image events.ImageName, readOnly bool) bool
}

// ParseExport parses the name of an export. Its Snapshot may also select a backup, which is no valid name of a snapshot.
func ParseExport(export string) (events.ImageName, error) {
	path, snapshot, _ := strings.Cut(export, "@")
	image, err := events.ParseImage(path)
	image.Snapshot = snapshot
	return image, err
}

// check implements [nbd.Scope].
func (r rights) check(export string) (readOnly bool, _ error) {
	image, invalid := ParseExport(export)
	mayRead := false
	for _, k := range r.Disks {
		other, _ := ParseExport(k.Export)
		same := k.Export == export || (invalid == nil && other == image)
		if same && r.serves(k) {
			if !k.ReadOnly {
				return false, nil
			}
			mayRead = true
		}
	}
	switch {
	case invalid != nil && !mayRead:
		return false, fault.New(fault.Denied, "the domain %s may open only its own disks", r.Name)
	case r.owns(image) || r.granted(r.UUID, image, false):
		return false, nil
	case mayRead || r.granted(r.UUID, image, true):
		return true, nil
	}
	return false, fault.New(fault.Denied, "the domain %s may not open %s, which is none of its disks: to allow that, run `%s` at its host",
		r.Name, image, hints.Command("guest", "grant", r.Name, image.String()))
}

// owns reports whether an image is in the domain's own directory.
func (r rights) owns(image events.ImageName) bool {
	inDirectory := r.Directory != "" && image.DirectoryName.String() == r.Directory
	return inDirectory && (r.Backup == "" || image.Snapshot == r.Backup) && r.serves(disk{Socket: r.Gateway})
}

// serves reports whether a disk may be at this listener. Another server can have other data under the same name.
func (r rights) serves(k disk) bool {
	if k.Socket == "" && !k.TCP {
		return true
	}
	if overTCP := r.server.Network() == "tcp"; overTCP || k.TCP {
		return overTCP == k.TCP
	}
	// A socket can have several paths, and the server need not see the one that qemu uses.
	ours, ourErr := os.Stat(r.server.String())
	theirs, theirErr := os.Stat(k.Socket)
	return ourErr != nil || theirErr != nil || os.SameFile(ours, theirs)
}
