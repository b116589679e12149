package confine

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// GrantFile returns the empty file that lets a domain open an image. A command can make no other kind of file through
// libvirt. The name has a digest, because an image's name can be longer than a file's.
func GrantFile(uuid string, image events.ImageName, readOnly bool) string {
	return fmt.Sprintf("%s/%s%x", Folder, grantPrefix(uuid), sha256.Sum256(fmt.Append(nil, readOnly, " ", image.String())))
}

func grantPrefix(uuid string) string { return uuid + ".grant." }

func (h *Host) granted(uuid string, image events.ImageName, readOnly bool) bool {
	_, err := os.Lstat(h.path(GrantFile(uuid, image, readOnly)))
	return err == nil
}

func (h *Host) dropGrants(uuid string) error {
	entries, err := os.ReadDir(h.path(Folder))
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), grantPrefix(uuid)) {
			err = errors.Join(err, vfs.IgnoreMissing(os.Remove(h.path(Folder, entry.Name()))))
		}
	}
	return err
}
