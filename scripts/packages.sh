#!/usr/bin/env bash
# Builds dist/holdfast_VERSION_ARCHITECTURE.deb and, if rpmbuild is installed, the .rpm. Each contains Python, the pinned
# dependencies, the systemd unit, shell completions and an SBOM. Needs micromamba and a C compiler.
#
#   scripts/packages.sh [FOLDER]      # default: dist
set -euo pipefail
cd "$(dirname "$0")/.."
out="$(realpath -m "${1:-dist}")"
version="$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)"
libc="$(getconf GNU_LIBC_VERSION | cut -d" " -f2)" # pip chooses wheels for this one
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
root="$work/root" home="$work/root/opt/holdfast"

echo "packages: installing Python"
mkdir -p "$home" "$out"
scripts/install-python.sh "$home/python" /opt/holdfast/python
python="$home/python/bin/python$(cat .python-version)"

echo "packages: installing Holdfast"
# setuptools adds all that an earlier build left here to the wheel, including modules that have since been removed.
rm -rf build/lib build/bdist.*
"$python" -m venv --without-pip --without-scm-ignore-files "$home"
pip_install=(.venv/bin/pip --disable-pip-version-check --python "$home/bin/python" install --quiet --no-compile
  --constraint constraints.txt)
# A cached build of zfec would look for libraries in the folder of the Python that compiled it.
"${pip_install[@]}" --no-cache-dir zfec
"${pip_install[@]}" '.[brokers]'

echo "packages: generating the SBOM"
cyclonedx_version=9.0.2
sbom="var/tools/sbom-$cyclonedx_version"
if ! "$sbom/bin/cyclonedx-py" --version >/dev/null 2>&1; then
  .venv/bin/python -m venv --clear --without-pip "$sbom"
  .venv/bin/pip --disable-pip-version-check --python "$sbom/bin/python" install --quiet --no-compile \
    "cyclonedx-bom==$cyclonedx_version"
fi
mkdir -p "$home/share"
"$sbom/bin/cyclonedx-py" environment --output-reproducible --output-file "$home/share/sbom.cdx.json" "$home/bin/python"

# A node needs no build tools, terminal libraries or windows. bin/python does not use the shared libpython.
micromamba remove --yes --quiet --force --prefix "$home/python" \
  _openmp_mutex ca-certificates "ld_impl_linux-$(uname -m | sed s/x86_//)" libgomp libpython ncurses pip readline tk
.venv/bin/python scripts/credit_python.py "$home/python" "$home/share"
rm -rf "$home"/python/{conda-meta,etc,include,man,share/{doc,man,python_compiler_compat}} "$home"/python/lib/{*.a,cmake,pkgconfig} \
  "$home"/python/lib/python3.*/{config-*,curses,ensurepip,idlelib,tkinter,turtledemo} \
  "$home"/python/lib/python3.*/lib-dynload/{_curses*,_tkinter*,readline*}
find "$home/python/bin" -mindepth 1 ! -path "$python" -delete
strip "$python"
ln -sf /etc/ssl/certs/ca-certificates.crt "$home/python/ssl/cert.pem"

# Rewrite the paths from the staging directory to /opt/holdfast.
find "$home/bin" -mindepth 1 -delete
ln -s "../python/bin/${python##*/}" "$home/bin/python"
printf '#!/opt/holdfast/bin/python\nfrom node.cli import main\n\nmain()\n' >"$home/bin/holdfast"
chmod 755 "$home/bin/holdfast"
find "$home" -name __pycache__ -prune -exec rm -r {} +
.venv/bin/python -W ignore::SyntaxWarning -m compileall -q -j 0 -s "$root" --invalidation-mode unchecked-hash \
  "$home"/{,python/}lib/python3.??

install -Dm 644 deploy/packages/holdfast.service "$root/usr/lib/systemd/system/holdfast.service"
install -Dm 600 deploy/packages/holdfast.env "$root/etc/holdfast/holdfast.env"
install -Dm 644 /dev/stdin "$root/usr/lib/sysctl.d/60-holdfast.conf" <<<'net.ipv4.tcp_retries2 = 5'
install_completion() { # SHELL FILE
  "$home/bin/python" -B -P -m node.cli completion "$1" | install -Dm 644 /dev/stdin "$root/usr/share/$2"
}
install_completion bash bash-completion/completions/holdfast
install_completion fish fish/vendor_completions.d/holdfast.fish
install_completion zsh zsh/vendor-completions/_holdfast
sed -i "s|$root||g" "$home/pyvenv.cfg"
chmod -R go-w "$home"
mkdir -p "$root/usr/bin"
ln -s /opt/holdfast/bin/holdfast "$root/usr/bin/holdfast"

if command -v dpkg-deb >/dev/null; then
  architecture="$(dpkg --print-architecture)"
  mkdir "$root/DEBIAN"
  install -m 755 deploy/packages/after-install.sh "$root/DEBIAN/postinst"
  install -m 755 deploy/packages/before-removal.sh "$root/DEBIAN/prerm"
  echo /etc/holdfast/holdfast.env >"$root/DEBIAN/conffiles"
  cat >"$root/DEBIAN/control" <<END
Package: holdfast
Version: $version
Architecture: $architecture
Maintainer: Holdfast maintainers
Depends: ca-certificates, libc6 (>= $libc), libstdc++6, passwd
Recommends: libhighwayhash0
Section: net
Priority: optional
Description: S3-compatible, erasure-coded storage cluster
END
  dpkg-deb --root-owner-group -Zgzip --build "$root" "$out/holdfast_${version}_$architecture.deb" >/dev/null
  rm -r "$root/DEBIAN"
  echo "packages: $out/holdfast_${version}_$architecture.deb"
fi

if command -v rpmbuild >/dev/null; then
  architecture="$(uname -m)"
  mv "$root/usr/share/zsh/vendor-completions" "$root/usr/share/zsh/site-functions" # only Debian reads the former
  ln -sf /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem "$home/python/ssl/cert.pem"
  {
    cat <<END
Name: holdfast
Version: $version
Release: 1
Summary: S3-compatible, erasure-coded storage cluster
License: Apache-2.0
Requires: ca-certificates, glibc >= $libc, libstdc++, shadow-utils
Recommends: highwayhash
AutoReqProv: no
%description
S3-compatible, erasure-coded storage cluster.
%post
END
    sed 1d deploy/packages/after-install.sh
    echo %preun
    sed 1d deploy/packages/before-removal.sh
    cat <<END
%files
%defattr(-, root, root)
/opt/holdfast
/usr/bin/holdfast
/usr/lib/systemd/system/holdfast.service
/usr/lib/sysctl.d/60-holdfast.conf
/usr/share/bash-completion/completions/holdfast
/usr/share/fish/vendor_completions.d/holdfast.fish
/usr/share/zsh/site-functions/_holdfast
%config(noreplace) /etc/holdfast/holdfast.env
END
  } >"$work/holdfast.spec"
  rpmbuild -bb --quiet --buildroot "$root" --define "_topdir $work/rpm" --define "_rpmdir $out" \
    --define '_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' --define '_build_id_links none' \
    --define '_binary_payload w3.gzdio' --define '__os_install_post %{nil}' --target "$architecture" "$work/holdfast.spec"
  echo "packages: $out/holdfast-$version-1.$architecture.rpm"
fi
