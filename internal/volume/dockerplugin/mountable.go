package dockerplugin

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// generalOption matches the options that mount(8) does not pass on to the file system as they are.
var generalOption = regexp.MustCompile(`^(|defaults|nofail|_netdev|silent|loud|[xX]-.*|verity\..*|r?(shared|slave|private|unbindable)|` +
	`(no)?((dir|rel|strict)?atime|auto|dev|exec|suid|symfollow|iversion|users?|owner|group)|` +
	`ro|rw|comment|u?helper|loop|offset|sizelimit|encryption|seclabel|(fs|def|root)?context)$`)

// checkMountable refuses options with which no container could use a new volume.
func checkMountable(o volume.Options) error {
	if err := o.CheckMountable(); err != nil {
		return err
	}
	fileSystems := []string{cmp.Or(o.FileSystem, volume.Ext4)}
	if o.From != "" && o.FileSystem == "" { // the source may have either
		fileSystems = append(fileSystems, volume.XFS)
	}

	readOnly := false // the last of ro and rw counts
	quotes := 0
	for _, option := range o.MountOptions {
		switch option {
		case "ro":
			readOnly = true
		case "rw":
			readOnly = false
		}
		quoted := quotes%2 == 1 || strings.Contains(option, `"`) // a comma between quotes does not end an option
		quotes += strings.Count(option, `"`)
		name, _, _ := strings.Cut(option, "=")
		if quoted || generalOption.MatchString(name) {
			continue
		}
		accepts := func(fileSystem string) bool { return !kernelRefuses(fileSystem, option) }
		if !slices.ContainsFunc(fileSystems, accepts) {
			return fault.New(fault.Usage, "option mount-options: this host's kernel refuses %q for %s",
				option, strings.Join(fileSystems, " and "))
		}
	}
	if readOnly && o.From == "" {
		return fault.New(fault.Usage, "option mount-options: ro needs the option from, because the first mount of an empty volume writes to it")
	}
	return nil
}
