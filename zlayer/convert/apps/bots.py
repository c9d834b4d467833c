"""Recognizes chat bots, which connect to their platform and need no port."""

from collections.abc import Collection

from zlayer.convert.apps.findings import RELEASE, WEB, WORKER, Processes
from zlayer.convert.apps.project import Project

_POLLS = r"\b(run_polling|start_polling|infinity_polling|polling)\("
# For each library: the call with which a bot starts to receive messages. Web apps use the same ones only to send
_CONNECTS = {
    "discord.js": r"\b(client|bot|this)\.login\(",
    "eris": r"\b(client|bot)\.connect\(",
    "tmi.js": r"\b(client|bot)\.connect\(",
    "telegraf": r"\.launch\((?![^)]*webhook)",
    "grammy": r"\bbot\.start\(|\brun\(bot\b",
    "node-telegram-bot-api": r"\bpolling\b[\"']?: *(true|\{)|\.startPolling\(",
    "mineflayer": r"\bcreateBot\(",
    **dict.fromkeys(
        ("discord", "discord.py", "discord-py", "py-cord", "nextcord", "disnake", "hikari", "twitchio"),
        r"\b(client|bot)\.(run|start)\(",
    ),
    **dict.fromkeys(("python-telegram-bot", "aiogram", "pytelegrambotapi", "telebot"), _POLLS),
    "pyrogram": r"\b(app|bot|client)\.run\(\)|\bidle\(\)",
    "telethon": r"\.run_until_disconnected\(",
}


def find_bot(project: Project, packages: Collection[str]) -> str:
    """Return the file in which a bot connects to its platform, or nothing."""
    if project.is_established:
        return ""
    files = (project.locate(f"(?i:{call})") for name, call in _CONNECTS.items() if name in packages)
    return next(filter(None, files), "")


def run_as_bot(processes: Processes, *, has_port: bool) -> Processes:
    """Return the processes of a bot. Without a port, what would be WEB becomes a worker."""
    if WEB in processes and not has_port:
        is_twice = any(name != WEB and one.command == processes[WEB].command for name, one in processes.items())
        if is_twice or WORKER in processes:
            processes = {name: one for name, one in processes.items() if name != WEB}
        else:
            processes = {WORKER if name == WEB else name: one for name, one in processes.items()}
    workers = {name for name, one in processes.items() if name not in (WEB, RELEASE) and not one.schedule}
    return {name: one._replace(is_single=name in (workers or {WEB})) for name, one in processes.items()}
