package definition

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
)

func qcow2Variables(backingFile, features uint64) []byte {
	file := append([]byte("QFI\xfb"), make([]byte, 200)...)
	binary.BigEndian.PutUint64(file[8:], backingFile)
	binary.BigEndian.PutUint64(file[24:], variables4M)
	binary.BigEndian.PutUint64(file[72:], features)
	return file
}

func TestFirmwareMatchesTheVariables(t *testing.T) {
	host := func(libvirt uint64, listed []string, sizes ...uint64) Options {
		o := thisHost()
		o.Libvirt, o.Capabilities.OS.Loader.Values, o.Loaders = libvirt, listed, map[string]uint64{}
		for i, size := range sizes {
			o.Loaders[Loaders(o.Capabilities)[i]] = size
		}
		return o
	}
	debian12 := host(9_000_000, debian, code4M, code4M, code4M, code2M, code2M, code2M)
	debian13 := host(11_003_000, debian, code4M, code4M, code4M)
	fedora := []string{"/f/OVMF_CODE_4M.qcow2", "/f/OVMF_CODE.fd"}
	rhel := host(9_000_000, []string{"/r/OVMF.amdsev.fd", "/r/OVMF_CODE.secboot.fd", "/r/OVMF_CODE.fd"}, code4M, code4M, code4M)
	plain, secure := minimal("os", `<loader type='pflash'>/old/CODE.fd</loader>`), minimal("os", `<loader type='pflash' secure='yes'>/old/CODE.fd</loader>`)
	arm := strings.Replace(minimal("os", `<loader type='pflash'>/old/CODE.fd</loader><firmware><feature name='secure-boot' enabled='yes'/></firmware>`),
		"machine='q35'", "arch='aarch64' machine='virt'", 1)
	small, large, packed := make([]byte, variables2M), make([]byte, variables4M), qcow2Variables(0, 0)
	for _, c := range []struct {
		stored    string
		variables []byte
		host      Options
		want      string
	}{
		{plain, large, debian12, "OVMF_CODE_4M.fd<"},
		{plain, small, debian12, "OVMF_CODE.fd<"},
		{plain, small, debian13, "no UEFI firmware"},
		{plain, large[1:], debian13, "no UEFI firmware"},
		{secure, large, debian12, "OVMF_CODE_4M.ms.fd<"},
		{secure, large, debian12, "<smm state='on'/>"},
		{secure, nil, debian12, "enabled='yes' name='secure-boot'"},
		{secure, large, host(0, debian[2:], code4M), "no UEFI firmware"},
		{plain, large, rhel, "/r/OVMF_CODE.fd<"},
		{plain, small, rhel, "no UEFI firmware"},
		{plain, packed, debian13, "<loader format='raw'"},
		{plain, packed, debian13, "<nvram format='qcow2'>/var/lib/libvirt/qemu/nvram/a_VARS.qcow2<"},
		{plain, packed, debian12, "needs libvirt 10.10"},
		{plain, packed, host(9_002_000, fedora, code4M, code2M), "<loader format='qcow2'"},
		{plain, large, host(9_002_000, fedora, code4M, code2M), "needs libvirt 10.10"},
		{plain, large, host(10_010_000, fedora, code4M, code2M), "<nvram format='raw'>/var/lib/libvirt/qemu/nvram/a_VARS.fd<"},
		{plain, qcow2Variables(120, 0), debian13, "refers to another file"},
		{plain, qcow2Variables(0, 4), debian13, "refers to another file"},
		{arm, large, host(0, []string{"/a/CODE.no-secboot.fd", "/a/CODE.ms.fd"}, 64<<20, 64<<20), "secure='no' type='pflash'>/a/CODE.ms.fd<"},
	} {
		c.host.Variables = c.variables
		if built, err := build(c.stored, c.host); !strings.Contains(fmt.Sprint(built.XML, err), c.want) {
			t.Errorf("want %q: %v\n%s", c.want, err, built.XML)
		}
	}
}

func TestStateThatNoRecordHolds(t *testing.T) {
	for _, c := range [][3]string{
		{"devices", `<tpm><backend type='emulator'><profile name='default-v1'/></backend></tpm>`, ""},
		{"devices", `<tpm><backend type='emulator'><source type='dir' path='/srv/tpm'/></backend></tpm>`, "<source>"},
		{"devices", `<tpm><backend type='emulator'><encryption secret='s'/></backend></tpm>`, "<encryption>"},
		{"devices", `<tpm><backend type='passthrough'/></tpm>`, "type emulator"},
		{"devices", `<tpm><backend type='external'/></tpm>`, "type emulator"},
		{"os", `<nvram type='file'><source file='/srv/vars'/></nvram>`, ""},
		{"os", `<nvram type='block'><source dev='/dev/vars'/></nvram>`, "<nvram>"},
		{"os", `<varstore path='/srv/vars.json'/>`, "<varstore>"},
		{"os", `<loader type='pflash' readonly='no'>/srv/both.fd</loader>`, "<nvram>"},
	} {
		if d, err := Parse(minimal(c[0], c[1])); err != nil || !strings.Contains(d.Unstored, c[2]) || c[2] == "" && d.Unstored != "" {
			t.Errorf("%s: %+v, %v", c[1], d, err)
		}
	}
}
