#!/usr/bin/env bash
# The steps of .github/workflows/release.yml. Only `images` uploads anything. `make packages` builds the .deb and .rpm.
#
#   scripts/release.sh check TAG             the tag, the package, the chart and the changelog have the same version
#   scripts/release.sh python FOLDER         builds the source distribution, and the wheel from it
#   scripts/release.sh chart FOLDER IMAGE    packages the Helm chart, with IMAGE as its default image
#   scripts/release.sh images IMAGE          builds and pushes both variants of the image for amd64 and arm64
#   scripts/release.sh checksums FOLDER      writes FOLDER/SHA256SUMS
#   scripts/release.sh notes                 prints this version's section of the changelog
#
# IMAGE is a repository without a tag. Relative folders start at the root of the source tree.
set -euo pipefail
script="$(realpath "$0")"
cd "$(dirname "$script")/.."

chart=deploy/helm/holdfast
release_tag='^v[0-9]+\.[0-9]+\.[0-9]+$'
version="$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT

fail() {
  printf 'release: %s\n' "$@" >&2
  exit 1
}

check_versions() { # TAG
  local wanted="${1#v}" problems=() field found
  [[ "$1" =~ $release_tag ]] || fail "the tag $1 does not have the form v1.2.3"
  [ "$version" = "$wanted" ] || problems+=("pyproject.toml has version $version, but the tag is $1")
  for field in version appVersion; do
    found="$(sed -n "s/^$field: *//p" "$chart/Chart.yaml" | tr -d "\"'")"
    [ "$found" = "$wanted" ] || problems+=("Chart.yaml has $field $found, but the tag is $1")
  done
  found="$(sed -n '/^## /{s///p;q}' CHANGELOG.md)"
  if [ "${found%% *}" != "$wanted" ] || [[ "${found,,}" == *unreleased* ]]; then
    problems+=("CHANGELOG.md begins with \"$found\", not with the release $wanted")
  fi
  [ ${#problems[@]} -eq 0 ] || fail "${problems[@]}"
  echo "release: all versions are $wanted"
}

build_python() { # FOLDER
  "${PYTHON:-python3}" -m venv "$work/venv"
  "$work/venv/bin/pip" install --quiet --disable-pip-version-check 'build>=1.2'
  "$work/venv/bin/pyproject-build" --outdir "$1" .
}

# Registries accept only lowercase names, but the name of a GitHub repository can contain capitals.
normalize_image() { # IMAGE
  [[ "${1,,}" =~ ^([a-z0-9.-]+(:[0-9]+)?/)?[a-z0-9._/-]+$ ]] || fail "$1 is not an image name without a tag"
  echo "${1,,}"
}

package_chart() { # FOLDER IMAGE
  local image
  image="$(normalize_image "$2")"
  cp -RL "$chart" "$work/holdfast"
  sed -i "s|^  repository: holdfast\b.*|  repository: $image|" "$work/holdfast/values.yaml"
  grep -qxF "  repository: $image" "$work/holdfast/values.yaml" || fail "values.yaml has no image.repository to replace"
  helm package --destination "$1" "$work/holdfast"
}

push_images() { # IMAGE
  local image newest suffix options
  image="$(normalize_image "$1")"
  newest="$(git tag --sort=version:refname | sed -nE "/$release_tag/p" | tail -n 1)"
  for suffix in "" -compat; do
    options=(--tag "$image:$version$suffix")
    # A fix for an older version must not move `latest` backwards.
    if [ "$newest" = "v$version" ]; then options+=(--tag "$image:latest$suffix"); fi
    if [ -n "$suffix" ]; then options+=(--target compat); fi
    docker buildx build --platform linux/amd64,linux/arm64 --push "${options[@]}" \
      --label "org.opencontainers.image.version=$version" \
      --label "org.opencontainers.image.revision=$(git rev-parse HEAD)" .
  done
}

write_checksums() { # FOLDER
  cd "$1"
  compgen -G 'holdfast*' >/dev/null || fail "$1 contains no release files"
  sha256sum holdfast* | tee SHA256SUMS
}

print_notes() {
  awk -v version="$version" '/^## / { inside = ($2 == version); next } inside' CHANGELOG.md
}

case "${1:-}/$#" in
  check/2) check_versions "$2" ;;
  python/2) build_python "$2" ;;
  chart/3) package_chart "$2" "$3" ;;
  images/2) push_images "$2" ;;
  checksums/2) write_checksums "$2" ;;
  notes/1) print_notes ;;
  *)
    sed -n 's/^#   /usage: /p' "$script" >&2
    exit 2
    ;;
esac
