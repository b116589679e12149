package dockerplugin

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"syscall"
)

// owner is a user and a group of the host. The zero value is root.
type owner struct{ uid, gid int }

func ownerOf(info fs.FileInfo) owner {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return owner{uid: int(s.Uid), gid: int(s.Gid)}
	}
	return owner{}
}

// makeDataFolder creates the folder of a mounted volume that containers see. The folder gets the mode and the owner
// that the Docker daemon gives to its own volumes. docker is the connection to that daemon. An existing folder is left
// unchanged if it contains files or does not belong to root.
func makeDataFolder(path string, docker net.Conn) error {
	const mode = 0o755
	switch info, err := os.Lstat(path); {
	case errors.Is(err, fs.ErrNotExist):
		if err := os.Mkdir(path, mode); err != nil {
			return err
		}
		if err := os.Chmod(path, mode); err != nil { // whatever the umask
			return err
		}
	case err != nil:
		return err
	case !info.IsDir():
		return fmt.Errorf("%s is not a folder", path)
	case ownerOf(info) != owner{} || !isEmpty(path):
		return nil
	}

	root := containersRoot(engineFolder(docker))
	if root == (owner{}) { // Docker does not remap users, so the folder stays with the host's root
		return nil
	}
	if err := os.Lchown(path, root.uid, root.gid); !errors.Is(err, syscall.EROFS) {
		return err
	}
	return nil
}

func isEmpty(folder string) bool {
	f, err := os.Open(folder)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.Readdirnames(1)
	return errors.Is(err, io.EOF)
}
