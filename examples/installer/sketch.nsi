; An NSIS installer. docs/howto/build-an-installer.md has the build command.
!include FileFunc.nsh
!include LogicLib.nsh
!include WordFunc.nsh

!define UNINSTALL_KEY "Software\Microsoft\Windows\CurrentVersion\Uninstall\Sketch"

Name "Sketch"
OutFile "Sketch-setup.exe"
InstallDir "$PROGRAMFILES64\Sketch"
RequestExecutionLevel admin

Section
  ; A silent installer skips files that are in use, which would leave a mix of two versions.
  ClearErrors
  Delete "$INSTDIR\sketch.exe"
  ${If} ${Errors}
    SetErrorLevel 1
    Abort "Close Sketch, and run this installer again."
  ${EndIf}

  ; Sketch.ini is not packaged, because an upgrade would overwrite it.
  SetOutPath $INSTDIR
  RMDir /r "$INSTDIR\_internal"
  File "dist\sketch\sketch.exe"
  File /r "dist\sketch\_internal"

  WriteUninstaller "$INSTDIR\uninstall.exe"
  SetRegView 64
  WriteRegStr HKLM "${UNINSTALL_KEY}" DisplayName "Sketch"
  WriteRegStr HKLM "${UNINSTALL_KEY}" DisplayVersion "${VERSION}"
  WriteRegStr HKLM "${UNINSTALL_KEY}" UninstallString '"$INSTDIR\uninstall.exe"'

  ; Pass on every argument except those of NSIS, so that a mistyped property is an error.
  ; NSIS has already removed /D=.
  ${GetParameters} $0
  ${WordReplace} " $0 " " /S " " " "+" $0
  ${WordReplace} $0 " /NCRC " " " "+" $0
  StrCpy $1 1 ; The result if the application cannot be started.
  ExecWait '"$INSTDIR\sketch.exe" --set-up-license "$INSTDIR\Sketch.ini" "$EXEDIR\Sketch.ini" $0' $1
  ${If} $1 != 0
    SetErrorLevel 1
    Abort "The license settings were rejected. See $INSTDIR\Sketch-setup.log."
  ${EndIf}
SectionEnd

Section Uninstall
  ; Never use RMDir /r $INSTDIR, which would delete the license settings too.
  RMDir /r "$INSTDIR\_internal"
  Delete "$INSTDIR\sketch.exe"
  Delete "$INSTDIR\uninstall.exe"
  RMDir $INSTDIR
  SetRegView 64
  DeleteRegKey HKLM "${UNINSTALL_KEY}"
SectionEnd
