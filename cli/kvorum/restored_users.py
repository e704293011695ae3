"""How the commands describe what a restore does to users and roles."""

from ...backup.users import UserChanges
from ..output import warn

OLD_LOGINS = (
    "the restored users, keys and permissions are those of the backup's time, so repeat any later"
    " revocation or change of password: see `kvorum user list`"
)


class UsersReport:
    """Announces a restore's `UserChanges`, and keeps them for --json.

    Args:
        names_additions: Name the added users and roles, which may have been deleted on purpose.
        names_other_users: Name the users that did not come from the backup.
    """

    def __init__(self, *, names_additions: bool = False, names_other_users: bool = False) -> None:
        self._names_additions = names_additions
        self._names_other_users = names_other_users
        self._changes = UserChanges([], [], {}, [], [])

    def announce(self, changes: UserChanges) -> None:
        self._changes = changes
        if self._names_additions and changes.users:
            warn(f"adding the users that the cluster lacks: {_listed(changes.users)}")
        if self._names_additions and changes.roles:
            warn(f"adding the roles that the cluster lacks: {_listed(changes.roles)}")
        if self._names_other_users and changes.other_users:
            warn(
                "the new cluster already has these users, which keep their own passwords, keys and"
                f" roles: {_listed(changes.other_users)}. Delete any that you do not recognize"
            )
        for user, roles in changes.withheld.items():
            for role in roles:
                warn(
                    f"user {_shown(user)} does not get the role {_shown(role)}, which allows more"
                    " in this cluster than in the backup: see `kvorum role list`, and grant the"
                    " user a suitable one"
                )

    def warn_of_old_logins(self, *, is_resumed: bool = False) -> None:
        """End the output with a note, if this attempt or an earlier one has restored a user."""
        if self._changes.users or (is_resumed and self._changes.same_users):
            warn(OLD_LOGINS)

    def fields(self) -> dict[str, object]:
        withheld = self._changes.withheld
        return {
            "added_users": list(map(_text, self._changes.users)),
            "added_roles": list(map(_text, self._changes.roles)),
            "withheld_roles": {_text(user): list(map(_text, withheld[user])) for user in withheld},
        }


def _text(name: bytes) -> str:
    return name.decode(errors="replace")


def _shown(name: bytes) -> str:
    # A name with a terminal's control sequences could erase its own line.
    text = _text(name)
    return text if text.isprintable() else repr(text)


def _listed(names: list[bytes]) -> str:
    return ", ".join(map(_shown, names))
