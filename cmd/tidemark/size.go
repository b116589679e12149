package main

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"strings"

	"tidemark/internal/status/overview"
)

// size is a flag for a number of bytes as people type it: 512, 64KiB, 1.5 GiB, 10G. All units are powers of
// 1024, as rbd and qemu-img read them.
type size uint64

// Set implements pflag.Value.
func (s *size) Set(text string) error {
	v, err := parseSize(text)
	if err == nil {
		*s = size(v)
	}
	return err
}

// String implements pflag.Value.
func (s *size) String() string {
	if *s == 0 {
		return ""
	}
	return formatSize(uint64(*s))
}

// Type implements pflag.Value.
func (s *size) Type() string { return "size" }

// offset is a flag for a place in an image: a size that may be zero.
type offset uint64

// Set implements pflag.Value.
func (o *offset) Set(text string) error {
	if text == "0" {
		*o = 0
		return nil
	}
	return (*size)(o).Set(text)
}

// String implements pflag.Value.
func (o *offset) String() string { return (*size)(o).String() }

// Type implements pflag.Value.
func (o *offset) Type() string { return "size" }

func parseSize(text string) (uint64, error) {
	number, unit := splitQuantity(text)
	n, err := decimal(number)
	if err != nil {
		return 0, fmt.Errorf("size %q: %w", text, err)
	}
	shift, ok := unitShift(strings.ToUpper(unit))
	if !ok {
		return 0, fmt.Errorf("size %q: the unit is one of K, M, G, T or KiB, MiB, GiB, TiB", text)
	}
	if shift == 0 && !n.IsInt() { // nobody means a byte and a half, least of all when an image is shrunk to it
		return 0, fmt.Errorf("size %q: it lacks a unit: %w", text, errSizeForm)
	}
	n.Mul(n, new(big.Rat).SetInt64(1<<shift))
	if !n.IsInt() {
		n = wholeSectors(n)
	}
	switch {
	case n.Sign() == 0:
		return 0, fmt.Errorf("size %q: it must be more than zero", text)
	case !n.Num().IsInt64():
		return 0, fmt.Errorf("size %q: it is too large", text)
	}
	return n.Num().Uint64(), nil
}

// wholeSectors rounds up a size that is no whole number of bytes, as 1.3G is: a disk of that size
// is to have no broken sector at its end.
func wholeSectors(n *big.Rat) *big.Rat {
	const sector = 512
	n.Quo(n, big.NewRat(sector, 1))
	whole := new(big.Int).Quo(n.Num(), n.Denom())
	whole.Add(whole, big.NewInt(1))
	return n.SetInt(whole.Mul(whole, big.NewInt(sector)))
}

// splitQuantity parts a number from its unit, which may stand behind a space.
func splitQuantity(text string) (number, unit string) {
	text = strings.TrimSpace(text)
	number = strings.TrimRightFunc(text, func(r rune) bool { return r != '.' && r != ',' && (r < '0' || r > '9') })
	return number, strings.TrimSpace(text[len(number):])
}

// errSizeForm shows how a size is written.
var errSizeForm = errors.New("write it like 512, 64KiB, 1.5GiB or 10G")

// decimal reads a number with a point or a comma in it. Where that may stand between thousands,
// it is refused: 1,500 is one and a half to some and a thousand times as much to others.
func decimal(number string) (*big.Rat, error) {
	const digitsMax = 20
	whole, fraction, broken := strings.Cut(strings.Replace(number, ",", ".", 1), ".")
	if whole == "" || broken && fraction == "" || len(number) > digitsMax || strings.Trim(whole+fraction, "0123456789") != "" {
		return nil, errSizeForm
	}
	if len(fraction) == 3 && strings.Trim(whole, "0") != "" {
		return nil, fmt.Errorf("it may mean %s%s or %s.%s: write it without a point or comma", whole, fraction, whole, strings.TrimRight(fraction, "0"))
	}
	n, ok := new(big.Rat).SetString(whole + "." + fraction + "0")
	if !ok {
		return nil, errSizeForm
	}
	return n, nil
}

// unitShift returns the binary logarithm of a unit in upper case.
func unitShift(unit string) (int, bool) {
	if unit == "" || unit == "B" {
		return 0, true
	}
	i := strings.IndexByte(overview.SizeUnits, unit[0])
	return 10 * (i + 1), i >= 0 && (len(unit) == 1 || unit[1:] == "IB")
}

// parseRate reads bytes per second, or the bits per second in which links are sold: 10MiB/s,
// 100 Mbit/s.
func parseRate(text string) (uint64, error) {
	size := strings.TrimSuffix(strings.TrimSpace(text), "/s")
	number, unit := splitQuantity(size)
	perUnit, bits := map[string]int64{"bit": 1, "kbit": 1e3, "mbit": 1e6, "gbit": 1e9}[strings.ToLower(unit)]
	if !bits {
		return parseSize(size)
	}
	n, err := decimal(number)
	if err != nil {
		return 0, fmt.Errorf("rate %q: %w", text, err)
	}
	bytes, _ := n.Mul(n, big.NewRat(perUnit, 8)).Float64()
	if bytes < 1 || bytes >= math.MaxInt64 {
		return 0, fmt.Errorf("rate %q: it is out of range", text)
	}
	return uint64(bytes), nil
}

// formatSize writes a size so that a person reads it and parseSize reads whole units back.
func formatSize(n uint64) string { return overview.Size(n) }
