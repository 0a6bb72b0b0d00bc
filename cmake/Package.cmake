# The .deb, .rpm and tar archive.

# The SBOM names the version of the linked libstdc++.
if(NOT NDP_LIBSTDCXX_VERSION)
  set(NDP_LIBSTDCXX_VERSION ${CMAKE_CXX_COMPILER_VERSION})
endif()
file(CONFIGURE OUTPUT libstdcxx-version.txt CONTENT ${NDP_LIBSTDCXX_VERSION})

# deploy/package/build.sh writes the packages' texts and runs CPack.
set(files ${CMAKE_SOURCE_DIR}/deploy/package)
set(packaged COMPONENT package EXCLUDE_FROM_ALL)
install(TARGETS ndp ndp-kube DESTINATION usr/bin ${packaged})
install(FILES ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/kubectl-ndp DESTINATION usr/bin ${packaged})
install(FILES ${files}/ndp.service ${files}/ndp-wait.service DESTINATION usr/lib/systemd/system ${packaged})
install(FILES ${files}/config.yaml DESTINATION etc/ndp ${packaged})
install(DIRECTORY ${CMAKE_BINARY_DIR}/package-texts/ DESTINATION usr/share ${packaged})

string(REPLACE x86_64 amd64 architecture ${CMAKE_SYSTEM_PROCESSOR})
string(REPLACE aarch64 arm64 architecture ${architecture})

set(CPACK_GENERATOR DEB RPM TGZ)
set(CPACK_VERBATIM_VARIABLES ON)
set(CPACK_INSTALL_CMAKE_PROJECTS ${CMAKE_BINARY_DIR} ndp package /)
set(CPACK_PACKAGING_INSTALL_PREFIX /)
set(CPACK_INCLUDE_TOPLEVEL_DIRECTORY OFF)
set(CPACK_STRIP_FILES ON)
set(CPACK_PACKAGE_FILE_NAME ndp-${PROJECT_VERSION}-${architecture})
set(CPACK_PACKAGE_VENDOR "The ndp authors")
set(CPACK_PACKAGE_CONTACT ${CPACK_PACKAGE_VENDOR})
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "Kubernetes device plugin and DRA driver for NVIDIA GPUs")
set(CPACK_PACKAGE_DESCRIPTION "Starts before the kubelet, so that GPU pods survive a reboot.")

set(CPACK_DEBIAN_PACKAGE_ARCHITECTURE ${architecture})
set(CPACK_DEBIAN_PACKAGE_SECTION admin)
set(CPACK_DEBIAN_PACKAGE_DEPENDS "libc6 (>= 2.34), systemd")
set(CPACK_DEBIAN_PACKAGE_CONTROL_EXTRA ${files}/conffiles ${files}/postinst ${files}/prerm ${files}/postrm)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)

set(CPACK_RPM_PACKAGE_ARCHITECTURE ${CMAKE_SYSTEM_PROCESSOR})
set(CPACK_RPM_CHANGELOG_FILE ${CMAKE_BINARY_DIR}/package-changelog)
set(CPACK_RPM_PACKAGE_DESCRIPTION ${CPACK_PACKAGE_DESCRIPTION})
set(CPACK_RPM_PACKAGE_REQUIRES "glibc >= 2.34, systemd")
set(CPACK_PACKAGE_RELOCATABLE OFF)
set(CPACK_RPM_POST_INSTALL_SCRIPT_FILE ${files}/postinst)
set(CPACK_RPM_PRE_UNINSTALL_SCRIPT_FILE ${files}/prerm)
set(CPACK_RPM_POST_UNINSTALL_SCRIPT_FILE ${files}/postrm)
set(CPACK_RPM_USER_FILELIST "%config(noreplace) /etc/ndp/config.yaml")
set(CPACK_RPM_EXCLUDE_FROM_AUTO_FILELIST_ADDITION /usr/lib/systemd /usr/lib/systemd/system
  /usr/share/man /usr/share/man/man1 /usr/share/bash-completion /usr/share/bash-completion/completions)
# rpm would strip the programs again, with the tools of the wrong architecture.
set(CPACK_RPM_SPEC_MORE_DEFINE "%define __os_install_post %{nil}
%define _build_id_links none
%define _binary_payload w6.gzdio")
include(CPack)
